//! The shim as a program of its own, for tests of the runtime. In production it is the hidden
//! subcommand `kontiki shim`.

fn main() {
    kontiki_node_agent::runtime::shim_main()
}
