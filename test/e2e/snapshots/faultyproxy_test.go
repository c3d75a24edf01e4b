package snapshots

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore/s3test"
)

// proxyFault responds to a request in place of the server, to which forward would pass it.
type proxyFault func(w http.ResponseWriter, r *http.Request, forward http.Handler)

func failWith(status int, code string) proxyFault {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { s3test.Fail(w, status, code) }
}

var proxyFaults = map[string]proxyFault{
	"403":       failWith(http.StatusForbidden, "AccessDenied"),
	"404":       func(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) },
	"404-of-s3": failWith(http.StatusNotFound, "NoSuchKey"),
	"500":       failWith(http.StatusInternalServerError, "InternalError"),
	"cut":       cutResponse,
}

// cutResponse lets the request take effect, and closes the connection in the middle of the response.
func cutResponse(w http.ResponseWriter, r *http.Request, forward http.Handler) {
	response := httptest.NewRecorder()
	forward.ServeHTTP(response, r)
	if body := response.Body.Bytes(); len(body) > 0 {
		maps.Copy(w.Header(), response.Header())
		w.WriteHeader(response.Code)
		_, _ = w.Write(body[:len(body)/2])
		_ = http.NewResponseController(w).Flush()
	}
	panic(http.ErrAbortHandler)
}

// faultyProxy forwards requests to an S3 server. During an operation, it fails the first request that it
// has not failed in an earlier repetition of that operation.
type faultyProxy struct {
	*httptest.Server
	// failed has the names of the requests that have failed. Several proxies may share it.
	failed *sync.Map
	// held receives a channel for each request that is about to fail. The request waits until that channel
	// is closed. If held is nil, no request waits.
	held chan chan struct{}

	mu        sync.Mutex
	operation string         // is empty while all requests pass
	counts    map[string]int // has the requests of this repetition
	victim    string
	fixed     []string // has the IDs of the backups that never expire
	later     []string // has the IDs of the other backups, in the order of their first request
	known     int      // is the length of later at the start of this repetition
}

func newFaultyProxy(t *testing.T, server *url.URL, fault proxyFault, failed *sync.Map) *faultyProxy {
	p, transport := &faultyProxy{failed: failed}, &http.Transport{DisableCompression: true}
	// The header Host stays as it is, because it is signed.
	forward := &httputil.ReverseProxy{Transport: transport,
		Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = server.Scheme, server.Host }}
	p.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !p.choose(r) {
			forward.ServeHTTP(w, r)
			return
		}
		p.hold(t.Context())
		fault(w, r, forward)
	}))
	t.Cleanup(transport.CloseIdleConnections)
	t.Cleanup(p.Close)
	return p
}

func (p *faultyProxy) hold(ctx context.Context) {
	if p.held == nil {
		return
	}
	release := make(chan struct{})
	select {
	case p.held <- release:
	case <-ctx.Done():
	}
	select {
	case <-release:
	case <-ctx.Done():
	}
}

var (
	backupIDPattern = regexp.MustCompile(`[0-9]{8}-[0-9]{6}-[0-9a-f]{12}`)
	// variablePattern matches the size of a part, the job of a reader's marker and the repository's prefix.
	variablePattern = regexp.MustCompile(`-[0-9]{1,8} |_[0-9a-f]{12}|lane-[^/]*`)
)

// choose reports whether a request must fail. It names the request so that the name is the same in
// each repetition: a backup is named by its age, and equal requests are numbered.
func (p *faultyProxy) choose(r *http.Request) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	name := backupIDPattern.ReplaceAllStringFunc(r.Method+" "+r.URL.Path+" "+r.URL.Query().Get("prefix"), func(id string) string {
		if i := slices.Index(p.fixed, id); i >= 0 {
			return fmt.Sprint("fixed", i)
		}
		if !slices.Contains(p.later, id) {
			p.later = append(p.later, id)
		}
		return fmt.Sprint("age", p.known-slices.Index(p.later, id))
	})
	if p.operation == "" || p.victim != "" {
		return false
	}
	name = variablePattern.ReplaceAllString(name, "")
	p.counts[name]++
	name = fmt.Sprintf("%s: %s #%d", p.operation, name, p.counts[name])
	if _, repeated := p.failed.LoadOrStore(name, true); !repeated {
		p.victim = name
	}
	return p.victim != ""
}

// begin starts a repetition of an operation.
func (p *faultyProxy) begin(operation string, fixed []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.operation, p.victim, p.counts, p.fixed, p.known = operation, "", map[string]int{}, fixed, len(p.later)
}

// end returns the name of the request that has failed since begin, or "" if all had failed before.
func (p *faultyProxy) end() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.operation = ""
	return p.victim
}
