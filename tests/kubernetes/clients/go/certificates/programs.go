package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

func registries(kontiki, dir string, servers []server) {
	ca, config := filepath.Join(dir, "registry.crt"), filepath.Join(dir, "registries.yaml")

	for i, s := range servers {
		// One version of TLS is enough, since each pull is a process.
		if i%len(versions) != 0 {
			continue
		}
		host := fmt.Sprint("127.0.0.1:", s.port)
		write(ca, s.roots)
		write(config, fmt.Appendf(nil, "registries: {%q: {caFile: %q}}", host, ca))

		pull := exec.Command(kontiki, "image", "pull", host+"/a/b", "--data-dir", dir+"/agent", "--registries-config", config)
		said, _ := pull.CombinedOutput()
		compare("registry", s.sample, s.verdict, unless(strings.Contains(string(said), "not found"), string(said)))
	}
}

// The store reloads its files at each handshake.
func store(kontiki, dir, port, peerPort string, samples []sample) {
	cert, key, ca, log := dir+"/store.crt", dir+"/store.key", dir+"/ca.crt", dir+"/store.log"
	ordinary := samples[slices.IndexFunc(samples, func(s sample) bool { return s.name == "leaf on P-256" })]
	write(cert, ordinary.chain)
	write(key, ordinary.key)
	write(ca, ordinary.roots)

	url, peer := "https://127.0.0.1:"+port, "http://127.0.0.1:"+peerPort
	member := exec.Command(kontiki, "store", "--data-dir", dir+"/store", "--cert-file", cert, "--key-file", key,
		"--trusted-ca-file", ca, "--client-cert-auth", "--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--log-level", "debug")
	member.Stderr = must(os.Create(log))
	member.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(member.Start())
	defer func() { _ = member.Process.Kill(); _ = member.Wait() }()

	client := func(s sample, version uint16) *tls.Config {
		// Go would otherwise hold back a certificate that the server does not ask for.
		pick := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &s.pair()[0], nil }
		return &tls.Config{InsecureSkipVerify: true, GetClientCertificate: pick, MaxVersion: version}
	}
	// Only the log has the cause.
	withCause := func(s sample, err error) error {
		if err == nil || s.unsupported == "" {
			return err
		}
		isLogged := func() error { return unless(strings.Contains(string(must(os.ReadFile(log))), s.unsupported), "") }
		return errors.Join(err, unless(await(isLogged) != nil, s.unsupported))
	}
	check(await(func() error { return get(url+"/version", client(ordinary, 0)) }))

	for _, s := range samples {
		write(ca, s.roots)
		inGo := listen(&tls.Config{Certificates: ordinary.pair(), ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: s.pool()})
		for _, version := range versions {
			config := client(s, version)
			compare("store's client", s, get(inGo.URL, config), withCause(s, get(url+"/version", config)))
		}
		inGo.Close()
	}

	write(ca, ordinary.roots)
	for _, s := range samples {
		if !isAboutLeaf(s) {
			continue
		}
		write(cert, s.chain)
		write(key, s.key)
		config := client(ordinary, 0)
		config.VerifyConnection = func(state tls.ConnectionState) error {
			return unless(state.PeerCertificates[0].Equal(s.pair()[0].Leaf), "another certificate is served")
		}
		compare("store's server", s, nil, withCause(s, get(url+"/version", config)))
	}
}

var modified = time.Now()

// write gives each file a new time, however coarse the file system's clock is.
func write(path string, content []byte) {
	modified = modified.Add(time.Second)
	check(os.WriteFile(path, content, 0o600))
	check(os.Chtimes(path, modified, modified))
}
