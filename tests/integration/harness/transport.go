package harness

import "net/http"

// WrapTransport prepares the server for each of a test's requests. It changes no request or response.
func (s *Server) WrapTransport(next http.RoundTripper) http.RoundTripper {
	return &transport{server: s, next: next}
}

type transport struct {
	server *Server
	next   http.RoundTripper
}

func (t *transport) RoundTrip(request *http.Request) (*http.Response, error) {
	// Upstream's controllers start at once, so tests leave no time for a process to start.
	t.server.startingControllers.Lock()
	t.server.startingControllers.Unlock()

	if t.server.namespaces != nil {
		t.server.namespaces.prepare(request)
	}
	return t.next.RoundTrip(request)
}

// WrappedRoundTripper lets client-go find the TLS settings.
func (t *transport) WrappedRoundTripper() http.RoundTripper {
	return t.next
}
