// A stand-in for the proxy mode of csi-driver-host-path.
//
// The suite runs its DRA driver in its own process, and forwards connections to this program's TCP
// port. Each connection of the node agent to the Unix socket is joined to one of those.
package main

import (
	"flag"
	"io"
	"log"
	"net"
	"os"
	"strings"
)

func main() {
	socket := flag.String("endpoint", "", "the path of the Unix socket")
	address := flag.String("proxy-endpoint", "", "tcp://:PORT")
	flag.Int("v", 0, "ignored")
	flag.Parse()

	suites := must(net.Listen("tcp", strings.TrimPrefix(*address, "tcp://")))
	os.Remove(*socket)
	agents := must(net.Listen("unix", *socket))

	for {
		agent := must(agents.Accept())
		suite := must(suites.Accept())
		go relay(agent, suite)
		go relay(suite, agent)
	}
}

func relay(from, to net.Conn) {
	io.Copy(to, from)
	to.Close()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
