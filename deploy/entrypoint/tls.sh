# shellcheck shell=bash disable=SC2154,SC2034 # Shares variables with server.sh and announcer.sh.
# Configures the server's listeners, and the announcer's TLS connections to its own server and to other brokers.
# The announcer trusts FLOTA_TLS_CA, else IMQ_TLS_CA_FILE, else a self-signed certificate, else the system's roots.
# It presents the broker's certificate, so set FLOTA_TLS_CERT and FLOTA_TLS_KEY if that lacks the usage clientAuth.

tls='' tls_port='' tls_plaintext='' tls_auth_clients='' tls_cert='' tls_key='' tls_ca='' tls_passphrase=''

configure_listeners() {
  read_choice tls IMQ_TLS auto on off
  local files=${IMQ_TLS_CERT_FILE:-}${IMQ_TLS_KEY_FILE:-}${IMQ_TLS_CA_FILE:-}
  if [[ $tls == off || $tls$files == auto ]]; then
    [[ -z $files ]] || log "warning: IMQ_TLS is off, so the IMQ_TLS_*_FILE variables are ignored"
    tls=off
    setting port "$listen_port"
    return
  fi
  tls=on
  read_tls_variables
  check_key_pair
  if [[ $tls_plaintext == on ]]; then setting port "$listen_port"; else setting port 0; fi
  setting tls-port "$tls_port"
  setting tls-cert-file "$tls_cert"
  setting tls-key-file "$tls_key"
  [[ -z $tls_passphrase ]] || secret_setting tls-key-file-pass "$tls_passphrase"
  [[ -z $tls_ca ]] || setting tls-ca-cert-file "$tls_ca"
  setting tls-auth-clients "$tls_auth_clients"
}

requires_client_certificates() {
  [[ $tls == on && $tls_plaintext == off && $tls_auth_clients == yes ]]
}

read_tls_variables() {
  read_file_path tls_cert IMQ_TLS_CERT_FILE
  read_file_path tls_key IMQ_TLS_KEY_FILE
  read_file_path tls_ca IMQ_TLS_CA_FILE
  read_secret_file tls_passphrase IMQ_TLS_KEY_PASSPHRASE_FILE
  read_choice tls_auth_clients IMQ_TLS_AUTH_CLIENTS yes no optional
  read_switch tls_plaintext IMQ_TLS_PLAINTEXT off
  [[ -n $tls_cert && -n $tls_key ]] ||
    refuse "TLS needs a certificate and its key" "set both IMQ_TLS_CERT_FILE and IMQ_TLS_KEY_FILE, or set IMQ_TLS=off"
  [[ -n $tls_ca || $tls_auth_clients == no ]] || refuse "the server has no CA to verify client certificates" \
    "set IMQ_TLS_CA_FILE, or set IMQ_TLS_AUTH_CLIENTS=no"
  if [[ $tls_plaintext == on ]]; then
    read_port tls_port IMQ_TLS_PORT $((listen_port + 1))
    ((tls_port != listen_port)) ||
      refuse "$(shown IMQ_TLS_PORT) is also the plaintext port" "choose another port, or set IMQ_TLS_PLAINTEXT=off"
  else
    read_port tls_port IMQ_TLS_PORT "$listen_port"
  fi
}

check_key_pair() {
  require_program openssl "install it; the entrypoint uses it to check the certificates"
  local of_cert of_key
  of_cert=$(openssl x509 -in "$tls_cert" -noout -pubkey 2>/dev/null) ||
    refuse "the file $(shown IMQ_TLS_CERT_FILE) has no certificate" "use a file in PEM format"
  of_key=$(printf '%s\n' "$tls_passphrase" | openssl pkey -in "$tls_key" -passin stdin -pubout 2>/dev/null) ||
    refuse "cannot read a private key from $(shown IMQ_TLS_KEY_FILE)" \
      "use a file in PEM format; if it is encrypted, put its passphrase in IMQ_TLS_KEY_PASSPHRASE_FILE"
  [[ $of_cert == "$of_key" ]] || refuse "$(shown IMQ_TLS_KEY_FILE) is not the key of $(shown IMQ_TLS_CERT_FILE)" \
    "use a matching pair, with the broker's certificate first in its file"
}

# configure_announcer_tls HOST: the announcer only warns about a failed handshake, which would leave a healthy broker that
# no service discovers. So each certificate is checked here.
configure_announcer_tls() {
  announcer_variables+=(FLOTA_TLS=on)
  configure_trust
  configure_server_name "$1"
  [[ $tls_auth_clients != yes ]] || configure_client_certificate
}

configure_trust() {
  local ca problem
  read_file_path ca FLOTA_TLS_CA
  ca=${ca:-$tls_ca}
  # A self-signed certificate is its own CA.
  if [[ -z $ca ]] && openssl verify -trusted "$tls_cert" "$tls_cert" &>/dev/null; then ca=$tls_cert; fi
  problem=$(verification_error "$tls_cert" sslserver "$ca")
  [[ -z $problem ]] || refuse "the announcer cannot verify $(shown IMQ_TLS_CERT_FILE): $problem" \
    "use a current server certificate, and name its issuer in IMQ_TLS_CA_FILE, or in FLOTA_TLS_CA if clients have another CA"
  announcer_variables+=("FLOTA_TLS_CA=$ca")
}

configure_server_name() {
  local name names first_name
  read_text name FLOTA_TLS_SERVER_NAME
  names=$(openssl x509 -in "$tls_cert" -noout -ext subjectAltName 2>/dev/null | sed '1d; s/^ *//')
  if [[ -z $name && $names =~ DNS:([^,]+) ]]; then
    first_name=${BASH_REMATCH[1]}
    name=${first_name/#\*/broker}
  fi
  local expected=${name:-$1} check=-checkhost kind=DNS:
  if [[ $expected =~ ^[0-9.]+$|: ]]; then check=-checkip kind='IP Address:'; fi
  # OpenSSL falls back to the common name, which Flota ignores.
  if [[ $names != *"$kind"* || $(openssl x509 -in "$tls_cert" -noout "$check" "$expected") != *"does match"* ]]; then
    refuse "$(shown IMQ_TLS_CERT_FILE) is not valid for ${expected@Q}: its subjectAltName is ${names@Q}" \
      "give all brokers a certificate with one DNS name in subjectAltName, and set FLOTA_TLS_SERVER_NAME to that name"
  fi
  announcer_variables+=("FLOTA_TLS_SERVER_NAME=$name")
}

configure_client_certificate() {
  local cert problem variable=FLOTA_TLS_CERT
  read_file_path cert FLOTA_TLS_CERT
  if [[ -z $cert ]]; then
    cert=$tls_cert variable=IMQ_TLS_CERT_FILE
    check_key_encryption
    announcer_variables+=("FLOTA_TLS_CERT=$tls_cert" "FLOTA_TLS_KEY=$tls_key" "FLOTA_TLS_KEY_PASSPHRASE=$tls_passphrase")
  fi
  problem=$(verification_error "$cert" sslclient "$tls_ca")
  [[ -z $problem ]] || refuse "the server would reject $(shown $variable) as the announcer's client certificate: $problem" \
    "issue it from IMQ_TLS_CA_FILE with the usage clientAuth, or name another one in FLOTA_TLS_CERT and FLOTA_TLS_KEY"
}

# The server reads more ciphers than Flota does, including OpenSSL's default, 3DES.
check_key_encryption() {
  grep -Eq '^(-----BEGIN |Proc-Type: 4,)ENCRYPTED' "$tls_key" || return 0
  local structure
  structure=$(sed -n '/BEGIN ENCRYPTED/,/END ENCRYPTED/p' "$tls_key" | openssl asn1parse 2>/dev/null) || true
  [[ $structure == *:aes-* ]] || refuse "the announcer cannot decrypt $(shown IMQ_TLS_KEY_FILE)" \
    "convert it with: openssl pkcs8 -topk8 -v2 aes-256-cbc"
}

# verification_error CERTIFICATE PURPOSE CA: prints nothing if the certificate is valid. Without a CA, the system's roots apply.
verification_error() {
  local output trust=()
  [[ -z $3 ]] || trust=(-partial_chain -trusted "$3")
  output=$(openssl verify -purpose "$2" "${trust[@]}" -untrusted "$1" "$1" 2>&1) && return
  if [[ $output =~ lookup:\ ([^$'\n']+) ]]; then echo "${BASH_REMATCH[1]}"; else echo "the CA file has no PEM certificate"; fi
}
