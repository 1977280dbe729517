#![no_main]

kontiki_fuzz::fuzz!(kontiki_encodings::fuzz::JWT);
