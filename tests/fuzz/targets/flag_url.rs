#![no_main]

kontiki_fuzz::fuzz!(kontiki_store::fuzz::FLAG_URL);
