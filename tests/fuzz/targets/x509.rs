#![no_main]

kontiki_fuzz::fuzz!(kontiki_tls::fuzz::X509);
