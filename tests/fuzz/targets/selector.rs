#![no_main]

kontiki_fuzz::fuzz!(kontiki_kinds::fuzz::SELECTOR);
