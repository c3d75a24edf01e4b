package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreceiver"
)

const secret = "s3cr3t"

// hostileNotification returns a notification whose texts try to add a header, to end the mail and
// to mention everyone in a chat.
func hostileNotification() *api.Notification {
	x := newNotification(&api.Status{Cluster: "demo", Node: "n1"}, time.Unix(1e9, 0))
	p := degraded("v")
	p.What = "größe <!channel>\r\nBcc: evil@example.com\r\n\r\n.\r\nQUIT " + strings.Repeat("ü", 900)
	p.Cause = p.What
	x.Firing = []api.NotifiedProblem{{Problem: p}}
	return &x
}

func configure(t *testing.T, q api.ReceiverAdd) (*receiver, secrets) {
	t.Helper()
	q.Name = "r"
	r, s, err := newReceiver(&q)
	if err != nil {
		t.Fatal(err)
	}
	return &r, s
}

func mailTo(server *testreceiver.MailServer, mode string, to ...string) api.ReceiverAdd {
	q := api.ReceiverAdd{Type: api.ReceiverEmail,
		Mail: &api.MailSettings{Address: server.Address, TLS: mode, From: "Speicher Süd <san@example.com>", To: to}}
	if mode != api.MailNoTLS {
		q.CA, q.Mail.User, q.Password = server.CA, "san", secret
	}
	return q
}

func TestMailIsDelivered(t *testing.T) {
	t.Parallel()
	for _, o := range []testreceiver.MailOptions{
		{TLS: api.MailStartTLS, User: "san", Password: secret, Mechanism: "PLAIN"},
		{TLS: api.MailTLS, User: "san", Password: secret, Mechanism: "LOGIN"},
		{TLS: api.MailNoTLS},
	} {
		server, x := testreceiver.NewMailServer(t, o), hostileNotification()
		r, s := configure(t, mailTo(server, o.TLS, "a@example.com", "unknown@example.com", "B <b@example.com>"))
		refused, err := sendMail(t.Context(), r, s, x)
		got := server.Received()
		if err != nil || len(got) != 1 || !strings.Contains(refused.warning, "unknown@example.com") || refused.deferred != nil {
			t.Fatalf("%s: %d mails, warning %q, error %v", o.TLS, len(got), refused.warning, err)
		}
		if m := got[0]; m.From != "san@example.com" || !slices.Equal(m.To, []string{"a@example.com", "b@example.com"}) ||
			m.TLS != (o.TLS != api.MailNoTLS) {
			t.Errorf("%s: from %s to %v, TLS %v", o.TLS, m.From, m.To, m.TLS)
		}
		msg, err := mail.ReadMessage(bytes.NewReader(got[0].Data))
		if err != nil {
			t.Fatal(err)
		}
		subject, err := new(mime.WordDecoder).DecodeHeader(msg.Header.Get("Subject"))
		if err != nil || subject != title(x) || len(msg.Header) != 9 || msg.Header.Get("Message-ID") != "<"+x.ID+"@example.com>" {
			t.Errorf("%s: %v: the header is %q", o.TLS, err, msg.Header)
		}
		text, err := io.ReadAll(quotedprintable.NewReader(msg.Body))
		if err != nil || strings.ReplaceAll(string(text), "\r\n", "\n") != body(x) {
			t.Errorf("%s: %v: the body is %q", o.TLS, err, text)
		}
	}
}

// instantClock is a clock whose Sleep returns immediately.
type instantClock struct{ env.Clock }

func (instantClock) Sleep(context.Context, time.Duration) error { return nil }

func TestDeferredRecipientDoesNotBlockTheOthers(t *testing.T) {
	t.Parallel()
	server, x := testreceiver.NewMailServer(t, testreceiver.MailOptions{}), hostileNotification()
	r, s := configure(t, mailTo(server, api.MailNoTLS, "full@example.com", "a@example.com"))
	refused, err := sendMail(t.Context(), r, s, x)
	if got := server.Received(); err != nil || len(got) != 1 || !slices.Equal(got[0].To, []string{"a@example.com"}) {
		t.Fatalf("%d mails, refusals %v, error %v", len(got), refused, err)
	}

	attempts := 0
	send := func(to []string) (refusals, error) {
		attempts++
		r.only = to
		return sendMail(t.Context(), r, s, x)
	}
	if repeatMail(t.Context(), instantClock{}, refused, send) || attempts != 7 || len(server.Received()) != 1 {
		t.Fatalf("with a full mailbox: %d attempts, %d mails", attempts, len(server.Received()))
	}
	server.Emptied.Store(true)
	complete := repeatMail(t.Context(), instantClock{}, refused, send)
	if got := server.Received(); !complete || len(got) != 2 || !slices.Equal(got[1].To, []string{"full@example.com"}) {
		t.Errorf("with an empty mailbox: complete is %v, with %d mails", complete, len(got))
	}
}

func TestMailIsNotSentInsecurely(t *testing.T) {
	t.Parallel()
	good := testreceiver.MailOptions{TLS: api.MailStartTLS, User: "san", Password: secret, Mechanism: "PLAIN"}
	for name, c := range map[string]struct {
		server testreceiver.MailOptions
		change func(*api.ReceiverAdd)
	}{
		"no STARTTLS":    {testreceiver.MailOptions{}, func(q *api.ReceiverAdd) { q.Mail.User, q.Password = "", "" }},
		"unknown CA":     {good, func(q *api.ReceiverAdd) { q.CA = "" }},
		"wrong password": {good, func(q *api.ReceiverAdd) { q.Password += "x" }},
		"no recipient":   {good, func(q *api.ReceiverAdd) { q.Mail.To = []string{"unknown@example.com"} }},
	} {
		server := testreceiver.NewMailServer(t, c.server)
		q := mailTo(server, api.MailStartTLS, "a@example.com")
		c.change(&q)
		r, s := configure(t, q)
		_, err := sendMail(t.Context(), r, s, hostileNotification())
		if err == nil || strings.Contains(err.Error(), secret) || len(server.Received()) > 0 {
			t.Errorf("%s: %d mails, error %v", name, len(server.Received()), err)
		}
	}
}

func TestSilentServersTimeOut(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	r, s := configure(t, mailTo(&testreceiver.MailServer{Address: l.Addr().String()}, api.MailNoTLS, "a@example.com"))
	if _, err := sendMail(ctx, r, s, hostileNotification()); err == nil {
		t.Error("a silent server has accepted a mail")
	}
}

func TestWebhook(t *testing.T) {
	t.Parallel()
	hook, x := testreceiver.NewWebhook(t), hostileNotification()
	r, s := configure(t, api.ReceiverAdd{Type: api.ReceiverWebhook, URL: hook.URL + "/" + secret, Token: secret, CA: hook.CA})
	if err := postWebhook(t.Context(), r, s, *x); err != nil {
		t.Fatal(err)
	}
	var got api.Notification
	q := hook.Received()[0]
	if err := json.Unmarshal(q.Body, &got); err != nil || got.ID != x.ID || got.Firing[0].Code != api.ProblemVolumeDegraded ||
		!strings.Contains(got.Text, "&lt;!channel&gt;") || strings.Contains(got.Text, "<") {
		t.Errorf("%v: the document is %s", err, q.Body)
	}
	if q.Path != "/"+secret || q.Header.Get("Authorization") != "Bearer "+secret || q.Header.Get("Idempotency-Key") != x.ID {
		t.Errorf("path %s, header %v", q.Path, q.Header)
	}

	refused := func(why string) {
		t.Helper()
		err := postWebhook(t.Context(), r, s, *x)
		if err == nil || strings.Contains(err.Error(), secret) || strings.Contains(err.Error(), "127.0.0.1") {
			t.Errorf("%s: the error is %v", why, err)
		}
	}
	hook.Status.Store(302)
	refused("redirect")
	hook.Status.Store(500)
	refused("server error")
	hook.Status.Store(0)
	r.CA = ""
	refused("unknown CA")
}

// A notification that is always refused would block all later ones in the receiver's queue.
func TestRefusedContentIsShortened(t *testing.T) {
	t.Parallel()
	const limit = 2000
	x := hostileNotification()
	x.Firing, x.Resolved = slices.Repeat(x.Firing, 50), []api.NotifiedProblem{{Problem: degraded("w")}}

	server := testreceiver.NewMailServer(t, testreceiver.MailOptions{MaxBytes: limit})
	r, s := configure(t, mailTo(server, api.MailNoTLS, "a@example.com"))
	if _, err := transmitOrShorten(t.Context(), r, s, x); err != nil || len(server.Received()) != 1 {
		t.Errorf("%d mails, error %v", len(server.Received()), err)
	}

	accepted := make(chan api.Notification, 2)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		var got api.Notification
		if b, err := io.ReadAll(q.Body); err != nil || len(b) > limit || json.Unmarshal(b, &got) != nil {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		accepted <- got
	}))
	defer hook.Close()
	r, s = configure(t, api.ReceiverAdd{Type: api.ReceiverWebhook, URL: hook.URL})
	if _, err := transmitOrShorten(t.Context(), r, s, x); err != nil {
		t.Fatal(err)
	}
	if got := <-accepted; got.ID != x.ID || len(got.Firing) != 1 || got.FiringOmitted != 49 || len(got.Resolved) != 1 {
		t.Errorf("the webhook has received %+v", got)
	}
}

func TestInvalidReceivers(t *testing.T) {
	t.Parallel()
	webhook := func(url, token string) func(*api.ReceiverAdd) {
		return func(q *api.ReceiverAdd) {
			*q = api.ReceiverAdd{Name: "r", Type: api.ReceiverWebhook, URL: url, Token: token}
		}
	}
	for name, change := range map[string]func(*api.ReceiverAdd){
		"name":               func(q *api.ReceiverAdd) { q.Name = "https://127.0.0.1/" + secret },
		"type":               func(q *api.ReceiverAdd) { q.Type = "sms" },
		"severity":           func(q *api.ReceiverAdd) { q.MinSeverity = api.HealthOK },
		"delay":              func(q *api.ReceiverAdd) { q.Delay = -time.Second },
		"CA":                 func(q *api.ReceiverAdd) { q.CA = secret },
		"URL for mail":       func(q *api.ReceiverAdd) { q.URL = "https://127.0.0.1/" },
		"password in server": func(q *api.ReceiverAdd) { q.Mail.Address = "smtp://u:" + secret + "@127.0.0.1" },
		"password in clear":  func(q *api.ReceiverAdd) { q.Mail.TLS = api.MailNoTLS },
		"no password":        func(q *api.ReceiverAdd) { q.Password = "" },
		"header in sender":   func(q *api.ReceiverAdd) { q.Mail.From = "a@example.com\r\nBcc: b@example.com" },
		"header in name":     func(q *api.ReceiverAdd) { q.Mail.From = "=?utf-8?q?a=0D=0ABcc:_b?= <a@example.com>" },
		"two in one":         func(q *api.ReceiverAdd) { q.Mail.To = []string{"a@example.com, b@example.com"} },
		"scheme":             webhook("ftp://127.0.0.1/"+secret, ""),
		"no host":            webhook("https:///"+secret, ""),
		"port":               webhook("https://127.0.0.1:99999/"+secret, ""),
		"header in token":    webhook("https://127.0.0.1/", secret+"\r\nX: y"),
	} {
		q := api.ReceiverAdd{Name: "r", Type: api.ReceiverEmail, Password: secret,
			Mail: &api.MailSettings{Address: "127.0.0.1", From: "a@example.com", To: []string{"b@example.com"}, User: "u"}}
		if r, _ := configure(t, q); r.Mail.Address != "127.0.0.1:587" || r.Mail.TLS != api.MailStartTLS {
			t.Fatalf("the defaults are %+v", r.Mail)
		}
		change(&q)
		if _, _, err := newReceiver(&q); err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: the error is %v", name, err)
		}
	}
}

func TestMailErrorsNameTheFlag(t *testing.T) {
	t.Parallel()
	server := testreceiver.NewMailServer(t, testreceiver.MailOptions{})
	q := mailTo(server, api.MailNoTLS, "a@example.com,b@example.com")
	if _, err := checkMail(q.Mail, "", false); err == nil || !strings.Contains(err.Error(), "--to") {
		t.Errorf("a list of recipients: %v", err)
	}
	r, s := configure(t, mailTo(server, api.MailStartTLS, `"Doe, Jo" <a@example.com>`))
	if _, err := sendMail(t.Context(), r, s, hostileNotification()); err == nil || !strings.Contains(err.Error(), "--tls none") {
		t.Errorf("no STARTTLS: %v", err)
	}
}
