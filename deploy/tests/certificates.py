"""Creates certificates with the openssl command."""

import subprocess


def issue(folder, name, *extensions, issuer=None, passphrase=None):
    """Returns the paths of a new certificate and its key. Without an issuer, the certificate is self-signed."""
    cert, key = folder / f"{name}.crt", folder / f"{name}.key"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-subj", "/CN=" + "".join(filter(str.isalnum, name)), "-out", cert, "-keyout", key]
    command += ["-passout", f"pass:{passphrase}"] if passphrase else ["-nodes"]
    if issuer:
        command += ["-CA", issuer[0], "-CAkey", issuer[1], "-addext", "basicConstraints=CA:FALSE"]
    for extension in extensions:
        command += ["-addext", extension]
    subprocess.run(command, check=True, capture_output=True)
    return cert, key
