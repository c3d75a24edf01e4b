package notify

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// ReceiverPrefix starts the key of a receiver's setting. The receiver's name follows.
const ReceiverPrefix = settings.SealedPrefix + "receiver."

const (
	maxReceivers = 16
	defaultDelay = 30 * time.Second
	maxDelay     = time.Hour
)

// receiver is the configuration of a receiver. Its exported fields are the public part of the
// setting.
type receiver struct {
	ID          string            `json:"id"` // random, and kept when the settings are replaced
	Name        string            `json:"name"`
	Type        string            `json:"type"`
	MinSeverity api.Health        `json:"min_severity"`
	Delay       time.Duration     `json:"delay_ns"`
	CA          string            `json:"ca,omitempty"`
	Mail        *api.MailSettings `json:"mail,omitempty"`
	Format      string            `json:"format,omitempty"` // empty for api.WebhookJSON

	sealed  settings.Sealed
	version uint64 // of the setting
	// only, unless it is nil, limits a mail to these envelope addresses.
	only []string
}

// secrets is the sealed part of a receiver's setting.
type secrets struct {
	URL      string `json:"url,omitempty"`
	Token    string `json:"token,omitempty"`
	Password string `json:"password,omitempty"`
}

// receiversIn returns the receivers, sorted by name.
func receiversIn(v machines.View) (out []receiver) {
	for _, key := range v.Settings.KeysWithPrefix(ReceiverPrefix) {
		x, _ := v.Settings.Get(key)
		s, ok := v.Settings.GetSealed(key)
		r := receiver{sealed: s, version: x.Version}
		if ok && json.Unmarshal(s.Public, &r) == nil {
			out = append(out, r)
		}
	}
	return out
}

func (n *notifier) receivers() (out []receiver) {
	n.Cluster().Read(func(v machines.View) { out = receiversIn(v) })
	return out
}

// store seals the secrets and commits the receiver, unless its setting has changed since r.version.
func (n *notifier) store(ctx context.Context, r *receiver, s secrets) error {
	value, err := n.Keys.SealSetting(ctx, ReceiverPrefix+r.Name, r, s)
	if err != nil {
		return err
	}
	_, err = n.Apply(ctx, settings.Set{Key: ReceiverPrefix + r.Name, Value: value, Version: r.version})
	return err
}

func (n *notifier) openSecrets(ctx context.Context, r *receiver) (s secrets, err error) {
	err = n.Keys.OpenSetting(ctx, ReceiverPrefix+r.Name, r.sealed, &s)
	return s, err
}

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// newReceiver validates a request and fills in the defaults. Its errors never quote a secret.
func newReceiver(q *api.ReceiverAdd) (r receiver, s secrets, err error) {
	r = receiver{ID: rand.Text(), Name: q.Name, Type: q.Type, MinSeverity: cmp.Or(q.MinSeverity, api.HealthDegraded),
		Delay: cmp.Or(q.Delay, defaultDelay)}
	s = secrets{URL: strings.TrimSpace(q.URL), Token: strings.TrimSpace(q.Token), Password: q.Password}
	if q.Format != api.WebhookJSON {
		r.Format = q.Format
	}
	switch {
	case !validName.MatchString(q.Name):
		err = errors.New("invalid name: must be 1 to 63 letters, digits, dots, hyphens or underscores, " +
			"and start with a letter or a digit")
	case r.MinSeverity != api.HealthDegraded && r.MinSeverity != api.HealthFaulted:
		err = fmt.Errorf("invalid severity %q: must be degraded or faulted", r.MinSeverity)
	case r.Delay < time.Second || r.Delay > maxDelay:
		err = fmt.Errorf("invalid delay %v: must be between 1s and 1h", r.Delay)
	case q.Type == api.ReceiverWebhook && (q.Mail != nil || q.Password != ""):
		err = errors.New("a webhook has no mail settings and no password")
	case q.Type == api.ReceiverWebhook && r.Format != "" && encoders[r.Format] == nil:
		err = fmt.Errorf("invalid format %.80q: must be json, slack, teams, discord or text", r.Format)
	case q.Type == api.ReceiverWebhook:
		err = checkWebhook(s, q.CA != "")
	case q.Type == api.ReceiverEmail && (q.URL != "" || q.Token != "" || q.Format != ""):
		err = errors.New("an e-mail receiver has no URL, no token and no format")
	case q.Type == api.ReceiverEmail:
		r.Mail, err = checkMail(q.Mail, q.Password, q.CA != "")
	default:
		err = fmt.Errorf("invalid type %q: must be webhook or email", q.Type)
	}
	if err == nil && q.CA != "" {
		r.CA, err = certificatesIn(q.CA)
	}
	return r, s, err
}

// certificatesIn returns the certificates in a PEM text, without a private key or any other part.
func certificatesIn(text string) (string, error) {
	var out []byte
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return "", fmt.Errorf("invalid CA certificate: %w", err)
		}
		out = append(out, pem.EncodeToMemory(block)...)
	}
	if out == nil {
		return "", errors.New("the CA file contains no certificate in PEM format")
	}
	return string(out), nil
}

// tlsConfig returns the configuration that verifies the receiver's server.
func (r *receiver) tlsConfig() *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS12}
	if r.CA != "" {
		c.RootCAs = x509.NewCertPool()
		c.RootCAs.AppendCertsFromPEM([]byte(r.CA))
	}
	return c
}
