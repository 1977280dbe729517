// Generates certificates, and compares which of them Go and Kontiki accept, in each place where
// Kontiki meets other people's certificates. Prints each disagreement.
//
// usage: certificates KONTIKI KUBECONFIG INGRESS-ADDRESS DIRECTORY STORE-PORT PEER-PORT
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

const timeout = 60 * time.Second

var versions = []uint16{tls.VersionTLS12, tls.VersionTLS13}

func main() {
	kontiki, kubeconfig, ingress, dir := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	samples, cluster := matrix(), connect(kubeconfig)

	// Where each sample costs a process, one version of TLS is enough.
	var servers, few []server
	for _, s := range samples {
		for _, version := range versions {
			servers = append(servers, serve(s, version))
		}
		few = append(few, servers[len(servers)-1])
	}

	cluster.webhooks(servers)
	cluster.probes(servers)
	cluster.ingresses(samples, ingress)
	commands(kontiki, dir, few)
	providers(kontiki, dir, few)
	store(kontiki, dir, os.Args[5], os.Args[6], samples)
	cluster.aggregated(few)

	for place, verdicts := range sorted(tally) {
		fmt.Println(place, "accepted:", verdicts[true], "refused:", verdicts[false])
	}
}

// Whether Kontiki has accepted any, and refused any, by place.
var tally = map[string]map[bool]bool{}

// compare takes the errors of both. Kontiki may refuse what the manual lists, if it names the cause.
func compare(place string, s sample, inGo, inKontiki error) {
	if tally[place] == nil {
		tally[place] = map[bool]bool{}
	}
	tally[place][inKontiki == nil] = true

	isListed := s.unsupported != "" && inKontiki != nil && strings.Contains(inKontiki.Error(), s.unsupported)
	if (inGo == nil) != (inKontiki == nil) && !isListed {
		fmt.Printf("%s: %s: Go: %v; Kontiki: %v\n", place, s.name, inGo, inKontiki)
	}
}

// A server presents a sample. It allows every admission review, and has no image.
type server struct {
	sample
	port int
	// What a client in Go says.
	verdict  error
	requests *atomic.Int64
}

func serve(s sample, version uint16) server {
	requests := new(atomic.Int64)
	listening := listen(&tls.Config{Certificates: s.pair(), MaxVersion: version}, requests)
	s.name += ", " + tls.VersionName(version)
	verdict := get(listening.URL, &tls.Config{RootCAs: s.pool()})
	return server{s, listening.Listener.Addr().(*net.TCPAddr).Port, verdict, requests}
}

func (s server) url() string { return fmt.Sprint("https://127.0.0.1:", s.port) }

// reachedBy returns what a client says, unless it has sent a request.
func (s server) reachedBy(client func() string) error {
	before := s.requests.Load()
	said := client()
	return unless(s.requests.Load() > before, said)
}

func listen(config *tls.Config, requests *atomic.Int64) *httptest.Server {
	listening := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if strings.HasPrefix(r.URL.Path, "/v2/") {
			http.NotFound(w, r)
			return
		}
		var review struct{ Request struct{ UID string } }
		_ = json.NewDecoder(r.Body).Decode(&review)
		fmt.Fprintf(w, `{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
			"response": {"uid": %q, "allowed": true}}`, review.Request.UID)
	}))
	listening.Config.ErrorLog = log.New(io.Discard, "", 0)
	config.NextProtos = []string{"h2", "http/1.1"}
	listening.TLS, listening.EnableHTTP2 = config, true
	listening.StartTLS()
	return listening
}

func get(url string, config *tls.Config) error {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: timeout}
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func (s sample) pair() []tls.Certificate {
	return []tls.Certificate{must(tls.X509KeyPair(s.chain, s.key))}
}

func (s sample) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(s.roots)
	return pool
}

// presents returns an error unless the server has the sample's leaf, and its key.
func presents(address, host string, s sample) error {
	for _, version := range versions {
		connection, err := tls.Dial("tcp", address, &tls.Config{ServerName: host, InsecureSkipVerify: true, MaxVersion: version})
		if err != nil {
			return err
		}
		leaf := connection.ConnectionState().PeerCertificates[0]
		connection.Close()
		if !leaf.Equal(s.pair()[0].Leaf) {
			return errors.New("another certificate is served")
		}
	}
	return nil
}

// await returns the last error if the attempts do not succeed in time.
func await(attempt func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := attempt()
		if err == nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
