package harness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"sync"
	"syscall"
)

// A Store stands for a prefix in upstream's shared etcd, because Kontiki always uses /registry.
//
// It runs only while a test uses it, since some tests make hundreds. Its data stays.
type Store struct {
	address string
	dataDir string

	lock    sync.Mutex
	users   int
	process *process
}

// Prefix is that of the keys of all objects.
const Prefix = "registry"

func NewStore() *Store {
	store := &Store{address: fmt.Sprint("127.0.0.1:", freePort()), dataDir: tempDir()}
	store.start()
	return store
}

func (s *Store) URL() string {
	return "http://" + s.address
}

func (s *Store) start() {
	s.process = spawn("etcd", "--data-dir="+s.dataDir, "--unsafe-no-fsync", "--log-level=error",
		"--listen-client-urls="+s.URL(), "--advertise-client-urls="+s.URL(),
		fmt.Sprint("--listen-peer-urls=http://127.0.0.1:", freePort()))

	check(s.process.await(func() bool {
		connection, err := net.Dial("tcp", s.address)
		return err == nil && connection.Close() == nil
	}))
}

func (s *Store) acquire() {
	s.lock.Lock()
	defer s.lock.Unlock()

	s.users++
	if s.process == nil {
		s.start()
	}
}

func (s *Store) release() {
	s.lock.Lock()
	defer s.lock.Unlock()

	s.users--
	if s.users == 0 {
		s.process.stop(syscall.SIGKILL)
		s.process = nil
	}
}

func (s *Store) delete(key string) {
	body := must(json.Marshal(object{"key": []byte("/" + Prefix + key)}))
	check(must(http.Post(s.URL()+"/v3/kv/deleterange", "application/json", bytes.NewReader(body))).Body.Close())
}
