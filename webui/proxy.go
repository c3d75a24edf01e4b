package webui

import (
	"context"
	"fmt"
	"mime"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"github.com/klauspost/compress/gzhttp"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
)

// passedHeaders lists the request headers that reach the control process.
var passedHeaders = []string{"Accept", "Content-Type", "If-None-Match", "Last-Event-ID", api.HeaderTimeout, api.HeaderConfirm}

const controlHost = "clusterd"

func newTransport(dial func(context.Context) (net.Conn, error)) *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		// The control process ends every request after a minute.
		ResponseHeaderTimeout: 70 * time.Second,
		MaxConnsPerHost:       1024, MaxIdleConnsPerHost: 16, IdleConnTimeout: time.Minute, DisableCompression: true,
	}
}

// identify adds the browser's address and session to the header of a request to the control process.
func identify(header http.Header, browser *http.Request) {
	header.Set(webipc.HeaderAddress, addressOf(browser).String())
	header.Set(webipc.HeaderSession, tokenOf(browser))
}

func errUnreachable() error {
	return api.Errorf(api.CodeUnreachable, "open the console of another node, or run systemctl status clusterd on this one",
		"the control process of this node does not respond")
}

// requireJSON refuses a request whose body could have come from a form.
func requireJSON(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); r.ContentLength != 0 && kind != "application/json" {
			writeErrorBody(w, http.StatusUnsupportedMediaType,
				api.Errorf(api.CodeUsage, "", "the body of a request must have the type application/json"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// newProxy returns the handler that passes a browser's API requests on to the control process.
func (h *handler) newProxy() (http.Handler, error) {
	proxy := &httputil.ReverseProxy{
		Transport: h.control,
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.Host = "http", controlHost, ""
			p.Out.URL.RawQuery = p.In.URL.RawQuery // the control process reports an invalid query
			p.Out.Header, p.Out.Trailer = http.Header{}, nil
			for _, name := range passedHeaders {
				if value := p.In.Header.Get(name); value != "" {
					p.Out.Header.Set(name, value)
				}
			}
			identify(p.Out.Header, p.In)
		},
		ModifyResponse: func(resp *http.Response) error {
			for name := range securityHeaders {
				resp.Header.Del(name)
			}
			if resp.StatusCode == http.StatusOK && h.Authenticated != nil {
				h.Authenticated(resp.Request.Context())
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { writeError(w, errUnreachable()) },
		ErrorLog:     zap.NewStdLog(zap.NewNop()), // it would report each browser that closes a stream
	}
	compress, err := gzhttp.NewWrapper(gzhttp.EnableZstd(false))
	if err != nil {
		return nil, fmt.Errorf("set up compression: %w", err)
	}
	compressed := compress(proxy)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if tokenOf(r) == "" {
			writeError(w, errNoSession())
			return
		}
		if err := h.limits.admit(r.Context(), addressOf(r)); err != nil {
			writeError(w, err)
			return
		}
		// The size of a compressed response can reveal a secret in it, and only these have secrets.
		if r.Method != http.MethodGet || strings.HasPrefix(r.URL.Path, api.PathWeb+"/") {
			proxy.ServeHTTP(w, r)
			return
		}
		compressed.ServeHTTP(w, r)
	}), nil
}
