package notify

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

func checkWebhook(s secrets, hasCA bool) error {
	u, err := url.Parse(s.URL)
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Contains(s.URL, " "):
		return errors.New("invalid URL: must have the form https://HOST[:PORT]/PATH or http://HOST[:PORT]/PATH")
	case u.Port() != "" && !validPort(u.Port()):
		return errors.New("invalid port in the URL: must be between 1 and 65535")
	case strings.ContainsFunc(s.Token, func(c rune) bool { return c <= ' ' || c > '~' }):
		return errors.New("invalid token: must consist of printable ASCII characters without spaces")
	case s.Token != "" && u.User != nil:
		return errors.New("a token cannot be combined with a user name in the URL")
	case hasCA && u.Scheme == "http":
		return errors.New("a CA certificate requires an https URL")
	}
	return nil
}

// postWebhook delivers a notification by HTTP. Its errors contain no part of the URL or of the
// response, because even the host name can be a secret and a server can echo the request.
func postWebhook(ctx context.Context, r *receiver, s secrets, x api.Notification) error {
	document, contentType, err := encodeWebhook(r.Format, x)
	if err != nil {
		return fmt.Errorf("encode the notification: %w", err)
	}
	q, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL, bytes.NewReader(document))
	if err != nil {
		return errors.New("the URL is invalid")
	}
	q.Header.Set("Content-Type", contentType)
	q.Header.Set("User-Agent", "Blockhouse/"+version.String())
	q.Header.Set("Idempotency-Key", x.ID)
	if s.Token != "" {
		q.Header.Set("Authorization", "Bearer "+s.Token)
	}
	client := http.Client{
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: r.tlsConfig(), DisableKeepAlives: true},
		// A redirect would turn the POST into a GET, or send the secrets to another server.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	response, err := client.Do(q)
	if err != nil {
		return errors.New(connectionFailure(err))
	}
	_ = response.Body.Close() // only the status matters
	switch code := response.StatusCode; code / 100 {
	case 2:
		return nil
	case 3:
		return fmt.Errorf("the webhook responded with a redirect (HTTP status %d); configure the final URL", code)
	default:
		err := fmt.Errorf("the webhook responded with HTTP status %d %s", code, http.StatusText(code))
		if code == http.StatusBadRequest || code == http.StatusRequestEntityTooLarge || code == http.StatusUnprocessableEntity {
			return contentError{err}
		}
		return err
	}
}

// connectionFailure describes why an HTTP request failed, without its URL.
func connectionFailure(err error) string {
	var (
		dns       *net.DNSError
		errno     syscall.Errno
		authority x509.UnknownAuthorityError
		hostname  x509.HostnameError
		invalid   x509.CertificateInvalidError
	)
	switch {
	case errors.As(err, &dns):
		return "cannot resolve the host name of the webhook"
	case errors.Is(err, context.DeadlineExceeded):
		return "the webhook did not respond in time"
	case errors.As(err, &errno):
		return "the connection to the webhook failed: " + errno.Error()
	case errors.As(err, &authority):
		return "the webhook's certificate is signed by an unknown authority; install ca-certificates, or use --ca-file"
	case errors.As(err, &hostname):
		return "the webhook's certificate is not valid for the host in the URL"
	case errors.As(err, &invalid):
		return "the webhook's certificate has expired or is invalid"
	case errors.Is(err, http.ErrSchemeMismatch):
		return "the URL starts with https, but the webhook does not use TLS"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "the webhook closed the connection without a response"
	}
	return "the TLS handshake or the HTTP exchange with the webhook failed"
}
