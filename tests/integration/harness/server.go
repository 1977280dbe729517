package harness

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
)

// LoopbackToken is the administrator's. The webhook in a server's flags must accept it.
var LoopbackToken = rand.Text()

// A Server is Kontiki under the name kube-apiserver.
type Server struct {
	Port    int
	CertDir string

	flags   []string
	process *process
	// Each controller holds a read lock while it starts.
	startingControllers sync.RWMutex
	// Nil unless the test has turned NamespaceLifecycle off.
	namespaces *provisioner
}

var (
	// By their hosts.
	servers sync.Map
	latest  atomic.Pointer[Server]
	client  = newClient()
)

func newClient() *http.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(CertPEM)
	return &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
}

// Start takes upstream's flags, and returns once the server is ready.
func Start(t T, store *Store, flags Flags) (*Server, error) {
	// The runner counts no test without this line, because such a test says nothing about Kontiki.
	fmt.Println("SHIM: starting Kontiki")
	store.acquire()
	t.Cleanup(store.release)

	s := spawnServer(append(flags.translate(t), "--etcd-servers="+store.URL()))
	if flags.Lists("--disable-admission-plugins", "NamespaceLifecycle") {
		s.namespaces = &provisioner{server: s, store: store, isOurs: map[string]bool{}}
	}
	t.Cleanup(s.Stop)

	err := s.process.await(func() bool { return s.has("/readyz") && s.has("/api/v1/namespaces/default") })
	if err != nil {
		return nil, err
	}

	if flags.allowAll() {
		s.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", object{
			"metadata": object{"name": "always-allow"},
			"roleRef":  object{"kind": "ClusterRole", "name": "cluster-admin"},
			"subjects": []object{{"kind": "Group", "name": "system:authenticated"}},
		})
	}

	servers.Store(s.Host(), s)
	latest.Store(s)
	return s, nil
}

func spawnServer(flags []string) *Server {
	s := &Server{Port: freePort(), CertDir: newCertDir(), flags: flags}
	own := []string{fmt.Sprint("--secure-port=", s.Port), "--cert-dir=" + s.CertDir}
	s.process = spawn("kube-apiserver", slices.Concat(flags, own)...)
	return s
}

// ServerAt returns the server with this host and port, or else the one that was started last.
func ServerAt(host string) *Server {
	if server, isKnown := servers.Load(host); isKnown {
		return server.(*Server)
	}
	return latest.Load()
}

func (s *Server) Host() string {
	return fmt.Sprint("127.0.0.1:", s.Port)
}

// Stop lets requests in flight finish.
func (s *Server) Stop() {
	s.process.stop(syscall.SIGTERM)
}

// Get returns the body of a successful response.
func (s *Server) Get(path string) ([]byte, error) {
	return s.request(http.MethodGet, path, nil)
}

func (s *Server) has(path string) bool {
	_, err := s.Get(path)
	return err == nil
}

// create reports false if the object exists, or is refused.
func (s *Server) create(path string, body object) bool {
	_, err := s.request(http.MethodPost, path, must(json.Marshal(body)))
	return err == nil
}

func (s *Server) request(method, path string, body []byte) ([]byte, error) {
	request := must(http.NewRequest(method, "https://"+s.Host()+path, bytes.NewReader(body)))
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Authorization", "Bearer "+LoopbackToken)

	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, answer)
	}
	return answer, err
}
