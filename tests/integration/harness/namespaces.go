package harness

import (
	"bytes"
	"io"
	"net/http"
	"regexp"
	"sync"
)

const namespacesPath = "/api/v1/namespaces"

var namespaceInPath = regexp.MustCompile(`/namespaces/([^/]+)/`)

// A provisioner lets a test write to namespaces that do not exist, which Kontiki never allows.
type provisioner struct {
	server *Server
	store  *Store

	lock sync.Mutex
	// For each namespace that the test has used, whether the provisioner has created it.
	isOurs map[string]bool
}

func (p *provisioner) prepare(request *http.Request) {
	p.lock.Lock()
	defer p.lock.Unlock()

	if found := namespaceInPath.FindStringSubmatch(request.URL.Path); found != nil {
		name := found[1]
		if _, isKnown := p.isOurs[name]; !isKnown {
			p.isOurs[name] = p.server.create(namespacesPath, object{"metadata": object{"name": name}})
		}
	}

	// Ours makes way when the test creates the namespace after all.
	if request.Method == http.MethodPost && request.URL.Path == namespacesPath {
		body := must(io.ReadAll(must(request.GetBody())))
		for name, isOurs := range p.isOurs {
			if isOurs && bytes.Contains(body, []byte(name)) {
				p.store.delete("/namespaces/" + name)
				delete(p.isOurs, name)
			}
		}
	}
}
