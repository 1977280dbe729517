#![no_main]

kontiki_fuzz::fuzz!(kontiki_schema::fuzz::STORED);
