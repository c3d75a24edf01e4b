package arbiter

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	stdlog "log" //nolint:depguard // http.Server reports its errors to a standard logger
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// TokenFile is the file in the arbiter's directory that contains its token.
const TokenFile = "token"

// reply is the service's response to a read or a swap.
type reply struct {
	Record  race.Record `json:"record"`
	Machine string      `json:"machine"`
	Error   string      `json:"error,omitempty"`
}

type swapRequest struct {
	Old  race.Record `json:"old"`
	Next race.Record `json:"next"`
}

const recordsPath = "/v1/records/"

// maxHeader is the size limit of a request's header, in bytes.
const maxHeader = 16 << 10

// connKey is the context key of a request's TCP connection.
type connKey struct{}

// Service implements `clusterd --arbiter`. It keeps a directory with one file per cluster. Changes
// are serialized, and are durable before the response is sent. Clients authenticate with the
// service's token, and verify the service with the CA hash in that token.
type Service struct {
	dir     string
	proof   string
	machine string
	log     *zap.Logger
	files   *pki.Files
	lock    *os.File
	mu      sync.Mutex // serializes swaps
}

// NewService opens the directory. On the first start it generates the keys and the token there.
func NewService(dir string, now time.Time, log *zap.Logger) (_ *Service, err error) {
	if err := os.MkdirAll(filepath.Join(dir, "records"), 0o700); err != nil {
		return nil, fmt.Errorf("open arbiter: %w", err)
	}
	s := &Service{dir: dir, log: log}
	if s.machine, err = Machine(); err != nil {
		return nil, err
	}
	if s.lock, err = os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600); err != nil {
		return nil, fmt.Errorf("open arbiter: %w", err)
	}
	defer func() {
		if err != nil {
			_ = s.lock.Close()
		}
	}()
	// Two services on one directory would break the atomicity of the compare-and-set.
	if err := filelock.Try(s.lock, filelock.Exclusive); err != nil {
		return nil, fmt.Errorf("open arbiter %s: another clusterd --arbiter is using this directory: %w", dir, err)
	}
	ca, err := pki.LoadCA(dir)
	if errors.Is(err, os.ErrNotExist) {
		if ca, err = pki.NewCA(uuid.NewString(), now); err == nil {
			err = ca.Save(dir)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("open arbiter: %w", err)
	}
	if s.files, err = certificate(ca, now); err != nil {
		return nil, err
	}
	return s, s.token(ca)
}

// certificate issues the service's own certificate. It is not stored, because clients pin only the
// CA.
func certificate(ca *pki.CA, now time.Time) (*pki.Files, error) {
	cert, key, err := ca.Issue(pki.Node, "arbiter", now)
	if err != nil {
		return nil, err
	}
	return pki.NewFiles(cert, key, pki.EncodeCAs(ca.Cert))
}

// renew replaces the certificate of the running service if it is due for renewal.
func (s *Service) renew(now time.Time) error {
	if !s.files.Due(now) {
		return nil
	}
	ca, err := pki.LoadCA(s.dir)
	if err != nil {
		return fmt.Errorf("renew the arbiter's certificate: %w", err)
	}
	f, err := certificate(ca, now)
	if err != nil {
		return fmt.Errorf("renew the arbiter's certificate: %w", err)
	}
	s.files.Replace(f)
	return nil
}

func (s *Service) token(ca *pki.CA) error {
	path := filepath.Join(s.dir, TokenFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		t, terr := pki.NewToken(pki.Hash(ca.Cert), rand.Reader)
		if terr != nil {
			return terr
		}
		b = []byte(t.Text() + "\n")
		err = durable.WriteFile(path, b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("open arbiter: %w", err)
	}
	t, err := pki.ParseToken(string(b))
	if err != nil {
		return fmt.Errorf("open arbiter: %s: %w", path, err)
	}
	s.proof = t.SecretSHA256()
	return nil
}

// Run is the main function of clusterd --arbiter. It serves the directory on addr until ctx is
// done. It calls ready once it is listening, and alive every second as long as records can be
// changed.
func Run(ctx context.Context, dir, addr string, log *zap.Logger, ready, alive func()) error {
	s, err := NewService(dir, time.Now(), log)
	if err != nil {
		return err
	}
	defer s.Close()
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr)
	if err != nil {
		return fmt.Errorf("listen as arbiter: %w", err)
	}
	log.Info("arbiter started", zap.Stringer("address", ln.Addr()), zap.String("token", filepath.Join(dir, TokenFile)))
	ready()
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		t := time.NewTicker(time.Second)
		defer t.Stop()
		warned := false
		for {
			select {
			case <-t.C:
				if err := s.renew(time.Now()); err != nil && !warned {
					warned = true
					log.Error("arbiter certificate renewal failed and will be retried; "+
						"nodes will reject the arbiter once the certificate expires", zap.Error(err))
				}
				s.mu.Lock() // a swap that hangs on the disk must stop the heartbeat
				alive()
				s.mu.Unlock()
			case <-ctx.Done():
				return
			}
		}
	})
	return s.Serve(ctx, ln)
}

// Close releases the lock on the directory.
func (s *Service) Close() error { return s.lock.Close() }

// Serve handles requests on ln until ctx is done.
func (s *Service) Serve(ctx context.Context, ln net.Listener) error {
	events := connlimit.NewLog(s.log.Named("arbiter"))
	defer events.Close()
	gate := connlimit.NewGate(connlimit.Handshakes, events)
	mux := http.NewServeMux()
	for method, swap := range map[string]bool{"GET": false, "POST": true} {
		mux.HandleFunc(method+" "+recordsPath+"{cluster}", func(w http.ResponseWriter, r *http.Request) {
			proof := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
			if subtle.ConstantTimeCompare([]byte(proof), []byte(s.proof)) != 1 {
				events.Warn("arbiter request rejected: missing or invalid token", zap.String("peer", r.RemoteAddr))
				s.respond(w, http.StatusForbidden, reply{Error: "invalid token for this arbiter"})
				return
			}
			gate.Authenticated(r.Context().Value(connKey{}).(net.Conn))
			s.handle(w, r, swap)
		})
	}
	var open sync.WaitGroup // the connections
	srv := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second,
		WriteTimeout: 10 * time.Second, MaxHeaderBytes: maxHeader,
		TLSConfig: s.files.ServerTLS("http/1.1"), Protocols: new(http.Protocols), ErrorLog: stdlog.New(events, "", 0),
		// The gate gets the TCP connection, because closing a TLS connection can block.
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			tcp := c.(*tls.Conn).NetConn()
			gate.Add(tcp)
			open.Add(1)
			return context.WithValue(ctx, connKey{}, tcp)
		},
		ConnState: func(c net.Conn, state http.ConnState) {
			if state == http.StateClosed {
				gate.Remove(c.(*tls.Conn).NetConn())
				open.Done()
			}
		}}
	// Nodes send one request per connection. Other clients must not keep their connections open
	// either.
	srv.SetKeepAlivesEnabled(false)
	srv.Protocols.SetHTTP1(true) // no client uses HTTP/2

	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	if err := srv.ServeTLS(ln, "", ""); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve as arbiter: %w", err)
	}
	open.Wait() // this includes a swap in progress
	return nil
}

func (s *Service) respond(w http.ResponseWriter, status int, rep reply) {
	rep.Machine = s.machine
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(rep) // if the peer is gone, it will read the record again
}

// handle serves a request that carried the arbiter's token.
func (s *Service) handle(w http.ResponseWriter, r *http.Request, swap bool) {
	id, err := uuid.Parse(r.PathValue("cluster"))
	if err != nil {
		s.respond(w, http.StatusBadRequest, reply{Error: "invalid cluster UUID: " + err.Error()})
		return
	}
	var q swapRequest
	if swap {
		d := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16))
		if err := d.Decode(&q); err != nil || q.Next.Cluster != id.String() {
			s.respond(w, http.StatusBadRequest,
				reply{Error: fmt.Sprintf("invalid update request for this cluster's record: %v", err)})
			return
		}
	}
	rec, err := s.apply(id.String(), swap, q)
	if err != nil {
		s.log.Error("failed to read or write the arbiter record", zap.String("cluster", id.String()), zap.Error(err))
		s.respond(w, http.StatusInternalServerError, reply{Error: err.Error()})
		return
	}
	s.respond(w, http.StatusOK, reply{Record: rec})
}

// apply returns the record of a cluster. If swap is true, it performs the compare-and-set first.
func (s *Service) apply(cluster string, swap bool, q swapRequest) (race.Record, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	path := filepath.Join(s.dir, "records", cluster+".json")
	var rec race.Record
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return rec, err
	default:
		if err := json.Unmarshal(b, &rec); err != nil {
			return rec, fmt.Errorf("read %s: %w", path, err)
		}
	}
	if !swap || rec != q.Old {
		return rec, nil
	}
	if b, err = json.Marshal(q.Next); err != nil {
		return rec, err
	}
	if err := durable.WriteFile(path, append(b, '\n'), 0o600); err != nil {
		return rec, err
	}
	s.log.Info("arbiter record updated", zap.String("cluster", cluster), zap.Stringer("old", q.Old),
		zap.Stringer("new", q.Next))
	return q.Next, nil
}
