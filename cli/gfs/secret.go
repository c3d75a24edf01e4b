package gfs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/multipath"
)

// EnvSecretFile is the environment variable that names a file with the CHAP secret, for URLs that
// have a user but no secret. It exists because every user of the host can read a command line.
const EnvSecretFile = "BLOCKHOUSE_CHAP_SECRET_FILE"

// urlSecrets matches the parts of an iscsi:// URL that can contain a secret.
var urlSecrets = []*regexp.Regexp{
	regexp.MustCompile(`^iscsi://[^/@%]*%([^/]+)@`),
	regexp.MustCompile(`^iscsi://[^/@%:]*:([^/%]+)@`),
	regexp.MustCompile(`[?&]target_password=([^&]+)`),
}

// HideSecrets wraps out and errs in writers that redact the secrets of any URLs in args. If args
// contains no secret, it returns out and errs unchanged.
func HideSecrets(args []string, out, errs io.Writer) (io.Writer, io.Writer) {
	var pairs [][2][]byte
	for _, a := range args {
		hidden := a
		for _, re := range urlSecrets {
			m := re.FindStringSubmatchIndex(hidden)
			// A colon in an IQN is part of the initiator name, as in initiator.ParseURL.
			if m != nil && !(hidden[m[2]-1] == ':' && strings.HasPrefix(hidden, "iscsi://iqn.")) {
				hidden = hidden[:m[2]] + "…" + hidden[m[3]:]
			}
		}
		if hidden != a {
			pairs = append(pairs, [2][]byte{[]byte(a), []byte(hidden)})
			if doc, err := json.Marshal(a); err == nil { // JSON escapes &
				pairs = append(pairs, [2][]byte{doc[1 : len(doc)-1], []byte(hidden)})
			}
		}
	}
	if pairs == nil {
		return out, errs
	}
	return hider{out, pairs}, hider{errs, pairs}
}

type hider struct {
	w     io.Writer
	pairs [][2][]byte
}

func (h hider) Write(p []byte) (int, error) {
	b := p
	for _, x := range h.pairs {
		b = bytes.ReplaceAll(b, x[0], x[1])
	}
	if _, err := h.w.Write(b); err != nil {
		return 0, err
	}
	return len(p), nil
}

// withSecret adds the secret from EnvSecretFile to a URL that has a user but no secret.
func withSecret(url string) (string, error) {
	rest, ok := strings.CutPrefix(url, "iscsi://")
	host, _, _ := strings.Cut(rest, "/")
	user, _, named := strings.Cut(host, "@")
	file := os.Getenv(EnvSecretFile)
	if !ok || !named || user == "" || file == "" {
		return url, nil
	}
	if us, err := multipath.ParseURL(url); err == nil && us[0].CHAP != nil { // already has a secret
		return url, nil
	}
	b, err := textfile.ReadFile(file, textfile.MaxSecret)
	if err != nil {
		return "", fmt.Errorf("read the CHAP secret of %s: %w", user, err)
	}
	b, err = textfile.Line(b)
	secret := string(b)
	if err != nil || secret == "" || strings.Contains(secret, "/") {
		return "", fmt.Errorf("invalid CHAP secret for %s in %s: must be one non-empty line without a slash", user, file)
	}
	return "iscsi://" + user + "%" + secret + rest[len(user):], nil
}
