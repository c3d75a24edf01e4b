package webui

import (
	"context"
	"encoding/json"
	"fmt"
	"html/template"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Config holds what the handler needs from its process.
type Config struct {
	// Dial opens a connection to the control process.
	Dial func(ctx context.Context) (net.Conn, error)
	// Site returns the present description of the node.
	Site func() Site
	// Authenticated is called with the context of each request that the control process has accepted
	// from a user. It may be nil.
	Authenticated func(ctx context.Context)
}

// Site describes the node that serves the console.
type Site struct {
	Cluster, Node string
	// Hosts lists the host names that a request may have, in lowercase. Every IP address is accepted
	// too, because DNS rebinding needs a name.
	Hosts []string
}

const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

var securityHeaders = map[string]string{
	"Content-Security-Policy":      contentSecurityPolicy,
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Referrer-Policy":              "no-referrer",
	"X-Content-Type-Options":       "nosniff",
	"X-Frame-Options":              "DENY",
	"Cache-Control":                "no-store",
}

const cookieName = "__Host-blockhouse"

type handler struct {
	Config
	control http.RoundTripper
	files   map[string]*file
	pages   *template.Template
	origins http.CrossOriginProtection
	limits  *limits
	steps   secondSteps
	mux     http.ServeMux
}

// New returns the handler of the web console. It must be served over TLS.
func New(c Config) (http.Handler, error) {
	h := &handler{Config: c, control: newTransport(c.Dial), limits: newLimits()}
	var err error
	if h.files, err = loadFiles(); err != nil {
		return nil, err
	}
	if h.pages, err = template.New("pages").Parse(pagesText); err != nil {
		return nil, fmt.Errorf("load the login pages: %w", err)
	}
	proxy, err := h.newProxy()
	if err != nil {
		return nil, err
	}
	h.mux.Handle("/v1/", requireJSON(proxy))
	for name, call := range calls() {
		h.mux.Handle("POST "+api.PathWeb+"/"+name, requireJSON(h.serveCall(name, call)))
	}
	h.mux.HandleFunc("GET /login", h.loginPage)
	h.mux.HandleFunc("POST /login", h.loginForm)
	h.mux.HandleFunc("GET /enter", h.enterPage)
	h.mux.HandleFunc("POST /enter", h.enterForm)
	h.mux.HandleFunc("GET /continue", h.continuePage)
	h.mux.HandleFunc("/", h.serveFile)
	return h, nil
}

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for name, value := range securityHeaders {
		w.Header().Set(name, value)
	}
	running := &h.limits.sourceOf(addressOf(r)).running
	defer running.Add(-1)
	if running.Add(1) > addressRunning {
		w.WriteHeader(http.StatusTooManyRequests) // a body would wait for a client that does not read
		return
	}
	if host := hostOf(r); !h.knowsHost(host) {
		// A page of the foreign name can read this response, so it has nothing about the cluster.
		next := "clusteradm web name add NAME"
		if plainHost(host) {
			next = advice.Run("web name add %s", host)
		}
		writeRefusal(w, r, http.StatusMisdirectedRequest, api.Errorf(api.CodeDenied, next,
			"the web console does not accept the host name in this address; if the name is yours, add it on a node"))
		return
	}
	if h.origins.Check(r) != nil {
		writeRefusal(w, r, http.StatusForbidden, api.Errorf(api.CodeDenied, "", "the request came from another origin"))
		return
	}
	h.mux.ServeHTTP(w, r)
}

func hostOf(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = strings.TrimSuffix(strings.TrimPrefix(r.Host, "["), "]")
	}
	return strings.TrimSuffix(strings.ToLower(host), ".")
}

func (h *handler) knowsHost(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil || slices.Contains(h.Site().Hosts, host)
}

// plainHost reports whether host can be shown as an argument of a shell command.
func plainHost(host string) bool {
	return host != "" && len(host) <= 253 && host[0] != '-' && strings.Trim(host, "abcdefghijklmnopqrstuvwxyz0123456789._-") == ""
}

// addressOf returns the IP address of the browser. It is the zero value if that is not known.
func addressOf(r *http.Request) netip.Addr {
	peer, _ := netip.ParseAddrPort(r.RemoteAddr)
	return peer.Addr().Unmap()
}

func tokenOf(r *http.Request) string {
	c, err := r.Cookie(cookieName)
	if err != nil || len(c.Value) > maxToken {
		return ""
	}
	return c.Value
}

// setToken sets the session cookie, or deletes it if token is empty. The cluster decides how long
// the session is valid.
func setToken(w http.ResponseWriter, token string) {
	c := &http.Cookie{Name: cookieName, Value: token, Path: "/", MaxAge: 30 * 24 * 60 * 60,
		Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode}
	if token == "" {
		c.MaxAge = -1
	}
	http.SetCookie(w, c)
}

func errNoSession() *api.Error {
	return api.Errorf(api.CodeDenied, "log in", "you are not logged in").WithReason(api.ReasonNoSession)
}

func statusOf(e *api.Error) int {
	if e.Reason == api.ReasonNoSession {
		return http.StatusUnauthorized
	}
	return e.Code.HTTP()
}

func writeError(w http.ResponseWriter, err error) {
	e := api.AsError(err)
	writeErrorBody(w, statusOf(e), e)
}

func writeErrorBody(w http.ResponseWriter, status int, e *api.Error) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(api.ErrorBody{APIVersion: api.Version, Error: e}) // fails only if the browser is gone
}

// writeRefusal responds with JSON to an API request, and with plain text to any other request.
func writeRefusal(w http.ResponseWriter, r *http.Request, status int, e *api.Error) {
	if strings.HasPrefix(r.URL.Path, "/v1/") {
		writeErrorBody(w, status, e)
		return
	}
	text := sentence(e.Message)
	if e.Next != "" {
		text += "\n\n    " + e.Next
	}
	http.Error(w, text, status)
}

// sentence returns the message of an error with a capital letter and a period.
func sentence(message string) string {
	if message == "" {
		return ""
	}
	return strings.ToUpper(message[:1]) + message[1:] + "."
}
