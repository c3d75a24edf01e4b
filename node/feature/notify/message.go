package notify

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net/mail"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// maxAddress limits a mail address with its display name, so that its header line stays within the
// limit of RFC 5322, section 2.1.1, even after encoding.
const maxAddress = 254

// parseMailbox parses one address, which may have a display name. The second result is the address
// for the SMTP envelope.
func parseMailbox(text string) (*mail.Address, string, error) {
	a, err := mail.ParseAddress(text)
	if err != nil || len(text) > maxAddress || strings.ContainsAny(text+a.Name, "\r\n") ||
		strings.ContainsFunc(a.Address, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return nil, "", fmt.Errorf("invalid mail address %q: must be one ASCII address such as ops@example.com", text)
	}
	quoted := (&mail.Address{Address: a.Address}).String()
	return a, quoted[1 : len(quoted)-1], nil
}

// message is a mail with its envelope.
type message struct {
	from string
	to   []string
	data []byte
}

// compose returns the mail for a notification. Every header value is generated or encoded here, and
// the body is encoded too, so no text can add a header or end the message.
func compose(m *api.MailSettings, x *api.Notification) (msg message, err error) {
	from, envelope, err := parseMailbox(m.From)
	if err != nil {
		return msg, err
	}
	msg.from = envelope
	var to []string
	for _, text := range m.To {
		a, envelope, err := parseMailbox(text)
		if err != nil {
			return msg, err
		}
		to, msg.to = append(to, a.String()), append(msg.to, envelope)
	}
	var b bytes.Buffer
	for _, h := range [][2]string{
		{"From", from.String()},
		{"To", strings.Join(to, ",\r\n ")},
		{"Subject", strings.ReplaceAll(mime.QEncoding.Encode("utf-8", title(x)), "?= =?", "?=\r\n =?")},
		{"Date", x.Time.Format(time.RFC1123Z)},
		{"Message-ID", "<" + x.ID + from.Address[strings.LastIndexByte(from.Address, '@'):] + ">"},
		{"Auto-Submitted", "auto-generated"}, // RFC 3834: no vacation replies
		{"MIME-Version", "1.0"},
		{"Content-Type", "text/plain; charset=utf-8"},
		{"Content-Transfer-Encoding", "quoted-printable"},
	} {
		fmt.Fprintf(&b, "%s: %s\r\n", h[0], h[1])
	}
	b.WriteString("\r\n")
	w := quotedprintable.NewWriter(&b)
	_, err = io.WriteString(w, body(x))
	err = errors.Join(err, w.Close())
	msg.data = b.Bytes()
	return msg, err
}
