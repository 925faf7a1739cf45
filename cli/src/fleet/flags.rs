//! Repeats the connection flags, for the commands that the doctor suggests.

use flota_tokio::BrokerUrl;

use crate::args::{FleetArgs, Urls};

impl FleetArgs {
    /// The flags that were given, without the namespace, `--wait` and the credentials in URLs.
    pub(crate) fn repeated(&self) -> Vec<String> {
        let to = &self.connection;
        let file = |path: &std::path::PathBuf| path.display().to_string();
        let values = [
            ("broker", list(&self.brokers)),
            ("bootstrap", list(&self.bootstrap)),
            ("discover", self.discover.map(|address| address.to_string())),
            ("name", self.name.clone()),
            ("user", to.user.clone()),
            ("password-file", to.password_file.as_ref().map(file)),
            ("announce-key-file", to.announce_key_file.as_ref().map(file)),
            ("tls-ca", to.tls_ca.clone()),
            ("tls-cert", to.tls_cert.clone()),
            ("tls-key", to.tls_key.clone()),
            ("tls-server-name", to.tls_server_name.clone()),
        ];
        let values = values.into_iter().chain(self.allow.iter().map(|network| ("allow", Some(network.to_string()))));
        let flags = values.filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
        flags.chain(to.tls.then(|| "--tls".into())).collect()
    }
}

/// `None` if the flag was not given.
fn list(flags: &[Urls]) -> Option<String> {
    let urls = flags.iter().flat_map(|urls| {
        let is_plain = !urls.as_str().contains(['@', '?']);
        let parsed = BrokerUrl::parse_list(urls.as_str()).ok().filter(|_| !is_plain);
        parsed.map_or_else(|| vec![urls.as_str().into()], |urls| urls.iter().map(without_login).collect())
    });
    Some(urls.collect::<Vec<String>>().join(",")).filter(|list| !list.is_empty())
}

fn without_login(url: &BrokerUrl) -> String {
    format!("{}://{}/{}", if url.uses_tls() { "rediss" } else { "redis" }, url.endpoint(), url.database())
}
