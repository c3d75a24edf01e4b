// Package testreceiver runs a mail server and a webhook on loopback, and records what they receive.
package testreceiver

import (
	"crypto/tls"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
	"go.uber.org/zap"
)

// inbox is a list that is safe for concurrent use.
type inbox[T any] struct {
	mu   sync.Mutex
	list []T
}

func (b *inbox[T]) add(x T) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.list = append(b.list, x)
}

// Received returns everything that was accepted so far.
func (b *inbox[T]) Received() []T {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.list)
}

// Request is a request to a Webhook.
type Request struct {
	Path   string
	Header http.Header
	Body   []byte
}

// Webhook is an HTTPS server.
type Webhook struct {
	inbox[Request]
	URL string
	CA  string // PEM certificate that verifies the server
	// Status, unless it is 0, makes the server refuse requests with this HTTP status.
	Status atomic.Int32
	// Failures is the number of the next requests that the server refuses with the status 503.
	Failures atomic.Int32
	// Hold, while it is locked, delays the responses to the requests that were accepted.
	Hold sync.RWMutex
}

// NewWebhook starts a webhook that runs until the test ends.
func NewWebhook(t testing.TB) *Webhook {
	h := &Webhook{}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if status := int(h.Status.Load()); status != 0 {
			w.Header().Set("Location", r.URL.String())
			http.Error(w, r.URL.String()+" "+r.Header.Get("Authorization"), status) // some real servers echo secrets too
		} else if h.Failures.Load() > 0 && h.Failures.Add(-1) >= 0 {
			w.WriteHeader(http.StatusServiceUnavailable)
		} else if err == nil {
			h.add(Request{r.URL.Path, r.Header, body})
			h.Hold.RLock()
			defer h.Hold.RUnlock()
		}
	}))
	s.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
	s.StartTLS()
	t.Cleanup(s.Close)
	h.URL, h.CA = s.URL, certificate(s)
	return h
}

func certificate(s *httptest.Server) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}

// Mail is a message that a MailServer has accepted.
type Mail struct {
	From string
	To   []string
	Data []byte
	TLS  bool
}

// MailOptions configures a MailServer.
type MailOptions struct {
	TLS string // starttls, tls or none
	// User, unless it is empty, must log in with Password by Mechanism, which is PLAIN or LOGIN.
	User, Password, Mechanism string
	// MaxBytes, unless it is 0, makes the server refuse longer messages.
	MaxBytes int64
}

// MailServer is an SMTP server. It refuses the recipients whose address starts with "unknown", and
// defers those whose address starts with "full".
type MailServer struct {
	inbox[Mail]
	// Emptied makes the server accept the recipients that it would defer.
	Emptied atomic.Bool

	Address string
	CA      string // PEM certificate that verifies the server
	options MailOptions
}

// NewMailServer starts a mail server that runs until the test ends.
func NewMailServer(t testing.TB, o MailOptions) *MailServer {
	t.Helper()
	donor := httptest.NewTLSServer(nil) // it has a certificate for 127.0.0.1
	donor.Close()
	config := &tls.Config{Certificates: donor.TLS.Certificates, MinVersion: tls.VersionTLS12}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &MailServer{Address: l.Addr().String(), CA: certificate(donor), options: o}
	s := smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) { return &session{server: m, conn: c}, nil }))
	s.Domain, s.ErrorLog = "mail.test", zap.NewStdLog(zap.NewNop())
	s.MaxMessageBytes = o.MaxBytes
	switch o.TLS {
	case "starttls":
		s.TLSConfig = config
	case "tls":
		l = tls.NewListener(l, config)
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Serve(l) }) // it returns when the listener is closed
	t.Cleanup(func() {
		_, _ = s.Close(), l.Close() // Serve may not have registered the listener yet
		serving.Wait()
	})
	return m
}

// session implements smtp.AuthSession.
type session struct {
	server   *MailServer
	conn     *smtp.Conn
	loggedIn bool
	mail     Mail
}

func (s *session) AuthMechanisms() []string { return []string{s.server.options.Mechanism} }

func (s *session) Auth(mechanism string) (sasl.Server, error) {
	check := func(_, user, password string) error {
		if s.loggedIn = user == s.server.options.User && password == s.server.options.Password; !s.loggedIn {
			return &smtp.SMTPError{Code: 535, Message: "wrong password " + password}
		}
		return nil
	}
	switch mechanism {
	case s.server.options.Mechanism:
		if mechanism == sasl.Login {
			return &loginServer{check: check}, nil
		}
		return sasl.NewPlainServer(check), nil
	default:
		return nil, smtp.ErrAuthUnknownMechanism
	}
}

func (s *session) Mail(from string, _ *smtp.MailOptions) error {
	if s.server.options.User != "" && !s.loggedIn {
		return smtp.ErrAuthRequired
	}
	s.mail = Mail{From: from}
	_, s.mail.TLS = s.conn.TLSConnectionState()
	return nil
}

func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	if strings.HasPrefix(to, "unknown") {
		return &smtp.SMTPError{Code: 550, Message: "no such user"}
	}
	if strings.HasPrefix(to, "full") && !s.server.Emptied.Load() {
		return &smtp.SMTPError{Code: 452, Message: "mailbox full"}
	}
	s.mail.To = append(s.mail.To, to)
	return nil
}

func (s *session) Data(r io.Reader) (err error) {
	if s.mail.Data, err = io.ReadAll(r); err == nil {
		s.server.add(s.mail)
	}
	return err
}

func (s *session) Reset()        { s.mail = Mail{} }
func (s *session) Logout() error { return nil }

// loginServer implements sasl.Server for the mechanism LOGIN.
type loginServer struct {
	check func(identity, user, password string) error
	user  []byte
}

func (l *loginServer) Next(response []byte) (challenge []byte, done bool, err error) {
	switch {
	case response == nil:
		return []byte("Username:"), false, nil
	case l.user == nil:
		l.user = response
		return []byte("Password:"), false, nil
	}
	return nil, true, l.check("", string(l.user), string(response))
}
