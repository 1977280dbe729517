//! The ports of a development cluster, all on 127.0.0.1.
//!
//! A flag decides first, then what a kept cluster had, so that copies of its kubeconfig stay valid.

use anyhow::{Context, Result};
use kontiki_connections::ports::{claim, reserve};
use serde::{Deserialize, Serialize};

use super::shape::Shape;

/// Tried in this order for Ingresses, before free ports.
const INGRESS_PORTS: [IngressPorts; 2] = [
    IngressPorts {
        http: 80,
        https: 443,
    },
    IngressPorts {
        http: 8080,
        https: 8443,
    },
];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ports {
    pub servers: Vec<ServerPorts>,
    /// The port of the proxy in front of several API servers.
    pub proxy: u16,
    pub view: u16,
    pub ingress: IngressPorts,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ServerPorts {
    pub client: u16,
    pub peer: u16,
    pub api: u16,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct IngressPorts {
    pub http: u16,
    pub https: u16,
}

impl Ports {
    /// `is_for_people` prefers the usual ports for what a browser opens.
    pub fn choose(shape: &Shape, kept: Option<&Self>, is_for_people: bool) -> Result<Self> {
        // Nothing listens on these yet, so they would be taken for free ports below. If one is in
        // use, its server says so.
        for port in named_by_flags(shape) {
            let _ = claim(port);
        }

        let server = |index: u16| {
            let kept = kept.and_then(|kept| kept.servers.get(usize::from(index)));
            anyhow::Ok(ServerPorts {
                client: nth(shape.client_port, 2 * index, kept.map(|kept| kept.client))
                    .context("--client-port")?,
                peer: nth(shape.client_port, 2 * index + 1, kept.map(|kept| kept.peer))
                    .context("--client-port")?,
                api: nth(shape.api_port, index, kept.map(|kept| kept.api)).context("--api-port")?,
            })
        };
        let servers = (0..shape.server_count())
            .map(server)
            .collect::<Result<_>>()?;

        let mut wanted = Vec::from_iter(kept.map(|kept| kept.ingress));
        if is_for_people && shape.agent_count() > 0 {
            wanted.extend(INGRESS_PORTS);
        }
        let ingress = match wanted
            .into_iter()
            .find(|ports| claim(ports.http).and_then(|()| claim(ports.https)).is_ok())
        {
            Some(ports) => ports,
            None => IngressPorts {
                http: first_free([])?,
                https: first_free([])?,
            },
        };

        Ok(Self {
            servers,
            proxy: first_free([kept.map(|kept| kept.proxy)])?,
            view: first_free([
                kept.map(|kept| kept.view),
                is_for_people.then_some(kontiki_web::DEFAULT_PORT),
            ])?,
            ingress,
        })
    }

    /// Returns the ports that users connect to.
    pub fn public(&self) -> impl Iterator<Item = u16> {
        let of_servers = self
            .servers
            .iter()
            .flat_map(|server| [server.client, server.api]);
        of_servers.chain([self.proxy, self.view, self.ingress.http, self.ingress.https])
    }
}

fn named_by_flags(shape: &Shape) -> impl Iterator<Item = u16> {
    let row = |first: Option<u16>, count: u16| {
        let first = first.filter(|first| *first != 0);
        (0..count).filter_map(move |offset| first?.checked_add(offset))
    };

    let servers = shape.server_count();
    row(shape.client_port, 2 * servers).chain(row(shape.api_port, servers))
}

/// The port at `offset` from the first one that a flag names.
fn nth(first: Option<u16>, offset: u16, kept: Option<u16>) -> Result<u16> {
    match first {
        None | Some(0) => first_free([kept]),
        Some(first) => first
            .checked_add(offset)
            .context("the ports of all servers do not fit below 65536"),
    }
}

fn first_free<const N: usize>(wanted: [Option<u16>; N]) -> Result<u16> {
    let free = wanted
        .into_iter()
        .flatten()
        .find(|port| claim(*port).is_ok());
    free.map_or_else(|| reserve().context("cannot find a free port"), Ok)
}

impl IngressPorts {
    pub fn http_url(self) -> String {
        match self.http {
            80 => "http://127.0.0.1".to_owned(),
            port => format!("http://127.0.0.1:{port}"),
        }
    }

    pub fn https_url(self) -> String {
        match self.https {
            443 => "https://127.0.0.1".to_owned(),
            port => format!("https://127.0.0.1:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn a_port_that_a_flag_names_is_not_given_out_again() {
        let one_server = Shape {
            servers: Some(1),
            ..Shape::default()
        };
        // Unlike a reserved port, this one is free again at once.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(listener);

        let kept = Ports {
            proxy: port,
            ..Ports::choose(&one_server, None, false).unwrap()
        };
        let flagged = Shape {
            api_port: Some(port),
            ..one_server
        };
        let ports = Ports::choose(&flagged, Some(&kept), false).unwrap();

        assert_eq!(ports.servers[0].api, port);
        assert_ne!(ports.proxy, port);
    }
}
