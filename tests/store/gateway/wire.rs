//! A client of HTTP/1 that sends any bytes and shows the chunks. A library would hide both.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;

use super::DEADLINE;

pub fn connect(url: &str) -> TcpStream {
    let stream = TcpStream::connect(url.rsplit_once('/').unwrap().1).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    pub method: &'static str,
    pub target: String,
    pub version: &'static str,
    /// Whole lines.
    pub headers: Vec<String>,
    pub body: String,
    /// Sends the body in chunks of this size, instead of with its length.
    pub chunk_size: Option<usize>,
}

impl Request {
    pub fn post(target: &str, body: &str) -> Self {
        Self {
            method: "POST",
            target: target.to_owned(),
            version: "HTTP/1.1",
            headers: Vec::new(),
            body: body.to_owned(),
            chunk_size: None,
        }
    }

    pub fn with(mut self, header: &str) -> Self {
        self.headers.push(header.to_owned());
        self
    }

    /// Returns once the head of the response has arrived.
    pub fn send<S: Read + Write>(&self, mut stream: S) -> Response<S> {
        // A server may answer and close before it has read everything.
        let _ = stream.write_all(&self.to_bytes());

        let mut response = Response {
            status: 0,
            headers: BTreeMap::new(),
            trailers: BTreeMap::new(),
            stream: BufReader::new(stream),
        };
        let status = response.text_line();
        response.status = status.split(' ').nth(1).unwrap().parse().unwrap();
        response.headers = response.fields();
        response
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut head = format!("{} {} {}\r\n", self.method, self.target, self.version);
        head += "Host: localhost\r\n";
        for header in &self.headers {
            head += &format!("{header}\r\n");
        }

        let Some(size) = self.chunk_size else {
            let length = self.body.len();
            return format!("{head}Content-Length: {length}\r\n\r\n{}", self.body).into();
        };
        let mut bytes = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
        for chunk in self.body.as_bytes().chunks(size).chain([&[][..]]) {
            bytes.extend(format!("{:x}\r\n", chunk.len()).bytes());
            bytes.extend(chunk);
            bytes.extend(b"\r\n");
        }
        bytes
    }
}

pub struct Response<S> {
    pub status: u16,
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    /// Known after the last chunk.
    pub trailers: BTreeMap<String, String>,
    stream: BufReader<S>,
}

impl<S: Read> Response<S> {
    pub fn is_chunked(&self) -> bool {
        self.headers.contains_key("transfer-encoding")
    }

    /// `None` at the end of the body.
    pub fn chunk(&mut self) -> Option<Vec<u8>> {
        assert!(self.is_chunked(), "{:?}", self.headers);
        let size = usize::from_str_radix(&self.text_line(), 16).unwrap();
        if size == 0 {
            self.trailers = self.fields();
            return None;
        }

        let chunk = self.bytes(size);
        assert_eq!(self.bytes(2), b"\r\n");
        Some(chunk)
    }

    /// The whole body, however it is framed.
    pub fn body(&mut self) -> Vec<u8> {
        if self.is_chunked() {
            return std::iter::from_fn(|| self.chunk()).flatten().collect();
        }
        if let Some(length) = self.headers.get("content-length") {
            return self.bytes(length.parse().unwrap());
        }

        let mut body = Vec::new();
        self.stream.read_to_end(&mut body).unwrap();
        body
    }

    /// The next bytes on the wire, up to and with a newline.
    pub fn line(&mut self) -> Vec<u8> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).unwrap();
        line
    }

    fn text_line(&mut self) -> String {
        let line = String::from_utf8(self.line()).unwrap();
        let line = line.strip_suffix("\r\n").expect("the connection has ended");
        line.to_owned()
    }

    fn fields(&mut self) -> BTreeMap<String, String> {
        let mut fields = BTreeMap::new();
        while let Some((name, value)) = self.text_line().split_once(':') {
            fields.insert(name.to_lowercase(), value.trim().to_owned());
        }
        fields
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.stream.read_exact(&mut bytes).unwrap();
        bytes
    }
}
