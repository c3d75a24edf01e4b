package notify

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/mail"
	"net/netip"
	"net/smtp"
	"net/textproto"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
)

const (
	maxRecipients = 50
	// maxReplies limits the bytes that are read from a mail server in one session.
	maxReplies = 1 << 20
	// codeClosing is the reply with which a server ends the session (RFC 5321, section 3.8).
	codeClosing = 421
)

var hostName = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9._-]{0,252})$`)

func validPort(text string) bool {
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// checkMail validates the settings of an e-mail receiver, and returns them with the default port
// and TLS mode filled in.
func checkMail(given *api.MailSettings, password string, hasCA bool) (*api.MailSettings, error) {
	if given == nil || given.Address == "" || given.From == "" || len(given.To) == 0 {
		return nil, errors.New("an e-mail receiver needs a server, a sender and at least one recipient")
	}
	m := *given
	host, port, err := net.SplitHostPort(m.Address)
	if err != nil {
		host = strings.Trim(m.Address, "[]")
		port = cmp.Or(map[string]string{api.MailTLS: "465", api.MailNoTLS: "25"}[m.TLS], "587")
	}
	if m.TLS == "" && port == "465" {
		m.TLS = api.MailTLS
	}
	m.Address, m.TLS = net.JoinHostPort(host, port), cmp.Or(m.TLS, api.MailStartTLS)
	switch _, notIP := netip.ParseAddr(host); {
	case notIP != nil && !hostName.MatchString(host) || !validPort(port):
		return nil, errors.New("invalid mail server: must be HOST or HOST:PORT") // the text may contain a password
	case !slices.Contains([]string{api.MailStartTLS, api.MailTLS, api.MailNoTLS}, m.TLS):
		return nil, fmt.Errorf("invalid TLS mode %q: must be starttls, tls or none", m.TLS)
	case (m.User == "") != (password == ""):
		return nil, errors.New("a user name and a password must be given together")
	case printable.Line(m.User) != m.User || strings.ContainsAny(password, "\x00\r\n"):
		return nil, errors.New("the user name and the password must not contain control characters")
	case m.TLS == api.MailNoTLS && (m.User != "" || hasCA):
		return nil, errors.New("a password or a CA certificate requires the TLS mode starttls or tls")
	case len(m.To) > maxRecipients:
		return nil, fmt.Errorf("there are %d recipients, and the limit is %d", len(m.To), maxRecipients)
	}
	for _, text := range m.To {
		if list, err := mail.ParseAddressList(text); err == nil && len(list) > 1 {
			return nil, fmt.Errorf("recipient %q is a list: repeat --to for each address", text)
		}
	}
	for _, text := range append([]string{m.From}, m.To...) {
		if _, _, err := parseMailbox(text); err != nil {
			return nil, err
		}
	}
	return &m, nil
}

// limitedConn is a connection that delivers a limited number of bytes.
type limitedConn struct {
	net.Conn
	reader io.Reader
}

func (c limitedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// refusals describes the recipients that a mail server has not accepted, although it has accepted
// the message for others.
type refusals struct {
	warning string
	// deferred lists the envelope addresses that the server has refused with a temporary error.
	deferred  []string
	permanent bool // the server has refused at least one recipient permanently
}

// sendMail delivers a notification by SMTP. If the server refuses some recipients, the others get
// the mail.
func sendMail(ctx context.Context, r *receiver, s secrets, x *api.Notification) (refused refusals, err error) {
	msg, err := compose(r.Mail, x)
	if err != nil {
		return refusals{}, err
	}
	if r.only != nil {
		msg.to = slices.DeleteFunc(msg.to, func(to string) bool { return !slices.Contains(r.only, to) })
		if len(msg.to) == 0 { // the recipients have been removed from the receiver
			return refusals{}, nil
		}
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", r.Mail.Address)
	if err != nil {
		return refusals{}, fmt.Errorf("connect to the mail server: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // closing interrupts the session

	c, err := openSession(limitedConn{conn, io.LimitReader(conn, maxReplies)}, r, s.Password)
	if err == nil {
		refused, err = transfer(c, &msg)
	}
	hide := func(text string) string {
		if s.Password == "" {
			return text
		}
		return strings.ReplaceAll(text, s.Password, redact.Mask)
	}
	switch {
	case err == nil:
		_ = c.Quit() // the server has already accepted the mail
		refused.warning = hide(refused.warning)
		return refused, nil
	case ctx.Err() != nil:
		return refusals{}, fmt.Errorf("mail server %s did not respond in time; check its port and the TLS mode", r.Mail.Address)
	}
	failure := fmt.Errorf("mail server %s: %s", r.Mail.Address, hide(err.Error()))
	if _, ok := errors.AsType[contentError](err); ok {
		return refusals{}, contentError{failure}
	}
	return refusals{}, failure
}

// openSession greets the server, starts TLS and logs in. It never falls back to plain text.
func openSession(conn net.Conn, r *receiver, password string) (*smtp.Client, error) {
	m, config := r.Mail, r.tlsConfig()
	config.ServerName, _, _ = net.SplitHostPort(m.Address) // checkMail has validated the address
	if m.TLS == api.MailTLS {
		conn = tls.Client(conn, config)
	}
	c, err := smtp.NewClient(conn, config.ServerName)
	if err == nil {
		err = c.Hello(helloName(conn.LocalAddr()))
	}
	if err != nil {
		return nil, fmt.Errorf("greeting: %w", err)
	}
	if m.TLS == api.MailStartTLS {
		if ok, _ := c.Extension("STARTTLS"); !ok {
			return nil, errors.New("the server does not offer STARTTLS; for a local relay without encryption, use --tls none")
		}
		if err := c.StartTLS(config); err != nil {
			return nil, fmt.Errorf("STARTTLS: %w", err)
		}
	}
	if m.User == "" {
		return c, nil
	}
	var auth smtp.Auth
	switch _, offered := c.Extension("AUTH"); {
	case slices.Contains(strings.Fields(strings.ToUpper(offered)), "PLAIN"):
		auth = smtp.PlainAuth("", m.User, password, config.ServerName)
	case slices.Contains(strings.Fields(strings.ToUpper(offered)), "LOGIN"):
		auth = &loginAuth{[]string{m.User, password}}
	default:
		return nil, errors.New("the server offers neither AUTH PLAIN nor AUTH LOGIN")
	}
	// The text of the reply is omitted, because it can echo the encoded password.
	var reply *textproto.Error
	if err := c.Auth(auth); errors.As(err, &reply) {
		return nil, fmt.Errorf("the login of %s was refused with code %d", m.User, reply.Code)
	} else if err != nil {
		return nil, fmt.Errorf("the login of %s was interrupted", m.User)
	}
	return c, nil
}

// helloName returns the fully qualified name of this machine, or else its address as a literal
// (RFC 5321, section 4.1.4).
func helloName(local net.Addr) string {
	if name, err := os.Hostname(); err == nil && strings.Contains(name, ".") && hostName.MatchString(name) {
		return name
	}
	at, _ := netip.ParseAddrPort(local.String()) // the address of a TCP connection is valid
	ip := at.Addr().Unmap().WithZone("")
	if ip.Is6() {
		return "[IPv6:" + ip.String() + "]"
	}
	return "[" + ip.String() + "]"
}

// loginAuth implements AUTH LOGIN, which is the only password mechanism of Microsoft Exchange.
type loginAuth struct{ responses []string }

// Start implements smtp.Auth.
func (*loginAuth) Start(*smtp.ServerInfo) (string, []byte, error) { return "LOGIN", nil, nil }

// Next implements smtp.Auth. It sends the user name and then the password.
func (a *loginAuth) Next(_ []byte, more bool) ([]byte, error) {
	if !more {
		return nil, nil
	}
	if len(a.responses) == 0 {
		return nil, errors.New("unexpected challenge")
	}
	next := a.responses[0]
	a.responses = a.responses[1:]
	return []byte(next), nil
}

// transfer sends one mail in an open session.
func transfer(c *smtp.Client, msg *message) (refused refusals, err error) {
	if err := c.Mail(msg.from); err != nil {
		return refusals{}, fmt.Errorf("sender %s: %w", msg.from, err)
	}
	var texts []string
	for _, to := range msg.to {
		err := c.Rcpt(to)
		switch reply, replied := errors.AsType[*textproto.Error](err); {
		case err == nil:
		case !replied || reply.Code == codeClosing:
			return refusals{}, fmt.Errorf("recipient %s: %w", to, err)
		case reply.Code >= 500:
			refused.permanent = true
			texts = append(texts, fmt.Sprintf("recipient %s was refused: %v", to, err))
		default:
			refused.deferred = append(refused.deferred, to)
			texts = append(texts, fmt.Sprintf("recipient %s was deferred: %v", to, err))
		}
	}
	refused.warning = strings.Join(texts, "; ")
	if len(texts) == len(msg.to) {
		return refusals{}, errors.New(refused.warning)
	}
	w, err := c.Data()
	if err == nil {
		_, err = w.Write(msg.data)
	}
	if err == nil {
		err = w.Close()
	}
	if reply, ok := errors.AsType[*textproto.Error](err); ok && reply.Code >= 500 {
		return refusals{}, contentError{fmt.Errorf("the message was refused: %w", err)}
	} else if err != nil {
		return refusals{}, fmt.Errorf("send the message: %w", err)
	}
	return refused, nil
}
