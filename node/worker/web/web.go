// Package web is the web worker, which serves the web console. It is a process of its own, so that
// TLS, password hashing and compression do not compete with Raft, and so that a flaw in it exposes
// only the sessions that pass through it. Package webipc describes how it is started.
package web

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	stdlog "log" //nolint:depguard // http.Server reports its errors to one; a connlimit.Log is behind it
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/logging"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
	"github.com/blockhouse-san/blockhouse/webui"
)

// settings is the present form of the latest webipc.Settings.
type settings struct {
	site        webui.Site
	certificate tls.Certificate
}

type worker struct{ settings atomic.Pointer[settings] }

func (w *worker) use(s webipc.Settings) error {
	certificate, err := tls.X509KeyPair(s.Cert, s.Key)
	if err != nil {
		return fmt.Errorf("load the certificate of the web console: %w", err)
	}
	w.settings.Store(&settings{webui.Site{Cluster: s.Cluster, Node: s.Node, Hosts: s.Hosts}, certificate})
	return nil
}

// Run serves the web console until input ends, which happens when the control process closes it or
// exits.
func Run(input io.Reader) error {
	if _, err := os.Stat(webipc.SocketName); err != nil {
		return errors.New("only clusterd can start the web worker\nnext: clusteradm web link")
	}
	updates := json.NewDecoder(input)
	var first webipc.Settings
	if err := updates.Decode(&first); err != nil {
		return fmt.Errorf("read the settings of the web worker: %w", err)
	}
	log, err := logging.New(first.LogLevel, first.LogFormat)
	if err != nil {
		return err
	}
	log = log.Named("web").With(zap.String("node", first.Node))
	if err := confine(first.UID, first.GID, log); err != nil {
		return err
	}
	w := new(worker)
	if err := w.use(first); err != nil {
		return err
	}
	inherited := os.NewFile(webipc.ListenerFD, "port")
	port, err := net.FileListener(inherited)
	if err = errors.Join(err, inherited.Close()); err != nil {
		return fmt.Errorf("take over the port of the web console: %w", err)
	}
	clientLog := connlimit.NewLog(log)
	defer clientLog.Close()
	ln := newListener(port, clientLog)
	srv, err := w.newServer(ln, clientLog)
	if err != nil {
		return err
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		if err := srv.ServeTLS(ln, "", ""); !errors.Is(err, http.ErrServerClosed) {
			// The control process starts a new worker. Returning would wait for the end of input.
			log.Fatal("the web server failed", zap.Error(err))
		}
	})
	control := api.Dial(webipc.SocketName)
	defer control.Close()
	running, stop := context.WithCancel(context.Background())
	defer stop()
	if err = reportReady(running, control); err == nil {
		wg.Go(func() { sendHeartbeats(running, control) })
		log.Info("the web console is listening", zap.Stringer("address", port.Addr()), zap.Int("uid", os.Geteuid()))
		err = w.follow(updates)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	if srv.Shutdown(ctx) != nil {
		_ = srv.Close() // streams never finish on their own
	}
	return err
}

// sendHeartbeats shows the control process that this process is not frozen, until ctx is canceled.
func sendHeartbeats(ctx context.Context, control *api.Client) {
	for {
		select {
		case <-time.After(webipc.Heartbeat):
			_ = reportReady(ctx, control) // the control process replaces a worker that stays silent
		case <-ctx.Done():
			return
		}
	}
}

func reportReady(ctx context.Context, control *api.Client) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return control.Do(ctx, http.MethodPost, webipc.Prefix+webipc.Ready, nil, nil)
}

// follow applies new settings until their stream ends.
func (w *worker) follow(updates *json.Decoder) error {
	for {
		var s webipc.Settings
		if err := updates.Decode(&s); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read the settings of the web worker: %w", err)
		}
		if err := w.use(s); err != nil {
			return err
		}
	}
}

func (w *worker) newServer(ln *listener, log *connlimit.Log) (*http.Server, error) {
	handler, err := webui.New(webui.Config{
		Dial: func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", webipc.SocketName)
		},
		Site:          func() webui.Site { return w.settings.Load().site },
		Authenticated: ln.authenticated,
	})
	if err != nil {
		return nil, err
	}
	// There is no WriteTimeout, because streams stay open. HTTP/2 lets any number of tabs share one
	// connection, and its pings detect a browser that has vanished.
	return &http.Server{Handler: handler, ConnContext: withConn, ErrorLog: stdlog.New(log, "", 0),
		ReadHeaderTimeout: handshakeTimeout, ReadTimeout: 30 * time.Second, IdleTimeout: 2 * time.Minute,
		MaxHeaderBytes: 32 << 10,
		HTTP2:          &http.HTTP2Config{SendPingTimeout: 30 * time.Second, WriteByteTimeout: 30 * time.Second},
		TLSConfig: &tls.Config{MinVersion: tls.VersionTLS12,
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &w.settings.Load().certificate, nil }},
	}, nil
}
