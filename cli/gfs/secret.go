package gfs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/textfile"
	"github.com/blockhouse-san/blockhouse/multipath"
)

// EnvSecretFile names the file with the CHAP secret for URLs that have a user and no
// secret: what stands on a command line can be read by every user of the host.
const EnvSecretFile = "BLOCKHOUSE_CHAP_SECRET_FILE"

// urlSecrets are the places of an iscsi:// URL where a secret may stand.
var urlSecrets = []*regexp.Regexp{
	regexp.MustCompile(`^iscsi://[^/@%]*%([^/]+)@`),
	regexp.MustCompile(`^iscsi://[^/@%:]*:([^/%]+)@`),
	regexp.MustCompile(`[?&]target_password=([^&]+)`),
}

// HideSecrets gives writers for a command with these arguments that write everything but
// the secrets of its URLs. Without one they are out and errs themselves.
func HideSecrets(args []string, out, errs io.Writer) (io.Writer, io.Writer) {
	var pairs [][2][]byte
	for _, a := range args {
		hidden := a
		for _, re := range urlSecrets {
			m := re.FindStringSubmatchIndex(hidden)
			if m != nil && !(hidden[m[2]-1] == ':' && strings.HasPrefix(hidden, "iscsi://iqn.")) { // a name, as initiator.ParseURL reads it
				hidden = hidden[:m[2]] + "…" + hidden[m[3]:]
			}
		}
		if hidden != a {
			pairs = append(pairs, [2][]byte{[]byte(a), []byte(hidden)})
			if doc, err := json.Marshal(a); err == nil { // which writes & otherwise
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

// withSecret completes a URL that names a user alone by the secret of EnvSecretFile.
func withSecret(url string) (string, error) {
	rest, ok := strings.CutPrefix(url, "iscsi://")
	host, _, _ := strings.Cut(rest, "/")
	user, _, named := strings.Cut(host, "@")
	file := os.Getenv(EnvSecretFile)
	if !ok || !named || user == "" || file == "" {
		return url, nil
	}
	if us, err := multipath.ParseURL(url); err == nil && us[0].CHAP != nil { // it has one
		return url, nil
	}
	b, err := textfile.ReadFile(file, textfile.MaxSecret)
	if err != nil {
		return "", fmt.Errorf("the CHAP secret of %s: %w", user, err)
	}
	b, err = textfile.Line(b)
	secret := string(b)
	if err != nil || secret == "" || strings.Contains(secret, "/") {
		return "", fmt.Errorf("the CHAP secret of %s in %s: a URL takes none that is empty or has a slash", user, file)
	}
	return "iscsi://" + user + "%" + secret + rest[len(user):], nil
}
