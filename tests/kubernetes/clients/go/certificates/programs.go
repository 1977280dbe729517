package main

import (
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// Most of a command's time passes in its pauses between retries.
const commandsAtOnce = 8

func commands(kontiki, dir string, servers []server) {
	var running sync.WaitGroup
	var comparing sync.Mutex
	slots := make(chan struct{}, commandsAtOnce)

	for _, s := range servers {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			own, host := must(os.MkdirTemp(dir, "")), fmt.Sprint("127.0.0.1:", s.port)
			ca, config := own+"/ca.crt", own+"/registries.yaml"
			check(os.WriteFile(ca, s.roots, 0o600))
			check(os.WriteFile(config, fmt.Appendf(nil, "registries: {%q: {caFile: %q}}", host, ca), 0o600))

			try := func(place string, environment []string, arguments ...string) {
				command := exec.Command(kontiki, arguments...)
				command.Env = environment
				verdict := s.reachedBy(func() string { said, _ := command.CombinedOutput(); return string(said) })

				comparing.Lock()
				defer comparing.Unlock()
				compare(place, s.sample, s.verdict, verdict)
			}
			try("registry", os.Environ(), "image", "pull", host+"/a/b", "--data-dir", own+"/agent", "--registries-config", config)
			try("etcd's client", os.Environ(), "snapshot", "save", own+"/snapshot", "--endpoints", s.url(), "--cacert", ca)
			account := []string{"SSL_CERT_FILE=" + ca, "AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b"}
			try("S3", account, "backup", "list", "--data-dir", own, "--backup-s3", "s3://bucket", "--backup-s3-endpoint", s.url())
		})
	}
	running.Wait()
}

// A token makes the API server ask its issuer for keys.
func providers(kontiki, dir string, servers []server) {
	type object = map[string]any
	var issuers []object
	for _, s := range servers {
		issuers = append(issuers, object{
			"issuer":        object{"url": s.url(), "certificateAuthority": string(s.roots), "audiences": []string{"a"}},
			"claimMappings": object{"username": object{"claim": "sub", "prefix": ""}},
		})
	}
	file := dir + "/authentication.json"
	write(file, must(json.Marshal(object{
		"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": issuers,
	})))

	dev := exec.Command(kontiki, "dev", "--servers=1", "--agents=0", "--data-dir", dir+"/providers", "--output=json",
		"--", "--authentication-config", file)
	dev.Stderr, dev.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	output := must(dev.StdoutPipe())
	check(dev.Start())
	defer func() { _ = dev.Process.Signal(syscall.SIGTERM); _ = dev.Wait() }()

	var ready struct{ Kubeconfig, Logs string }
	check(json.NewDecoder(output).Decode(&ready))
	config := rest.AnonymousClientConfig(must(clientcmd.BuildConfigFromFlags("", ready.Kubeconfig)))

	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	for _, s := range servers {
		config.BearerToken = encode(`{"alg": "ES256"}`) + "." + encode(fmt.Sprintf(`{"iss": %q}`, s.url())) + ".AAAA"
		verdict := s.reachedBy(func() string {
			_, err := must(kubernetes.NewForConfig(config)).ServerVersion()
			return fmt.Sprint(err)
		})
		compare("identity provider", s.sample, s.verdict, withCause(s.sample, verdict, ready.Logs+"/server-1.log"))
	}
}

// withCause adds the cause that the manual lists, if a server's log has it.
func withCause(s sample, err error, log string) error {
	if err == nil || s.unsupported == "" {
		return err
	}
	isLogged := func() error { return unless(strings.Contains(string(must(os.ReadFile(log))), s.unsupported), "") }
	return errors.Join(err, unless(await(isLogged) != nil, s.unsupported))
}

// The store reloads its files at each handshake.
func store(kontiki, dir, port, peerPort string, samples []sample) {
	cert, key, ca, log := dir+"/store.crt", dir+"/store.key", dir+"/ca.crt", dir+"/store.log"
	ordinary := samples[slices.IndexFunc(samples, func(s sample) bool { return s.name == "leaf on P-256" })]
	write(cert, ordinary.chain)
	write(key, ordinary.key)
	write(ca, ordinary.roots)

	url, peer := "https://127.0.0.1:"+port, "https://127.0.0.1:"+peerPort
	member := exec.Command(kontiki, "store", "--data-dir", dir+"/store", "--cert-file", cert, "--key-file", key,
		"--trusted-ca-file", ca, "--client-cert-auth", "--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--log-level", "debug",
		"--peer-cert-file", cert, "--peer-key-file", key, "--peer-trusted-ca-file", ca, "--peer-client-cert-auth",
		"--peer-skip-client-san-verification")
	member.Stderr = must(os.Create(log))
	member.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(member.Start())
	defer func() { _ = member.Process.Kill(); _ = member.Wait() }()

	client := func(s sample, version uint16) *tls.Config {
		// Go would otherwise hold back a certificate that the server does not ask for.
		pick := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &s.pair()[0], nil }
		return &tls.Config{InsecureSkipVerify: true, GetClientCertificate: pick, MaxVersion: version}
	}
	check(await(func() error { return get(url+"/version", client(ordinary, 0)) }))

	for _, s := range samples {
		write(ca, s.roots)
		verifying := &tls.Config{Certificates: ordinary.pair(), ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: s.pool()}
		inGo := listen(verifying, new(atomic.Int64))
		for _, version := range versions {
			config := client(s, version)
			verdict := get(inGo.URL, config)
			compare("store's client", s, verdict, withCause(s, get(url+"/version", config), log))
			compare("store's peer", s, verdict, withCause(s, get(peer+"/version", config), log))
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
		compare("store's server", s, nil, withCause(s, get(url+"/version", config), log))
	}
}

var modified = time.Now()

// write gives each file a new time, however coarse the file system's clock is.
func write(path string, content []byte) {
	modified = modified.Add(time.Second)
	check(os.WriteFile(path, content, 0o600))
	check(os.Chtimes(path, modified, modified))
}
