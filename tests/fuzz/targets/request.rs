#![no_main]

kontiki_fuzz::fuzz!(kontiki_node_agent::fuzz::REQUEST);
