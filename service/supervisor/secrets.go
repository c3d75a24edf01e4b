package supervisor

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/redact"
)

// secretsEntry is the prefix of the environment entry that lists the secrets, one per line.
const secretsEntry = "BLOCKHOUSE_SECRETS="

// Hiding returns env with an entry that makes the supervisor mask the secrets in the output of the
// action and of the daemons that it starts. The action itself does not get the entry.
func Hiding(env, secrets []string) []string {
	if len(secrets) == 0 {
		return env
	}
	return append(slices.Clone(env), secretsEntry+strings.Join(secrets, "\n"))
}

// Masker replaces secrets in a text. The zero value changes nothing.
type Masker struct {
	replacer *strings.Replacer
	longest  int // the length of the longest secret, in bytes
}

// NewMasker returns a Masker for each line of the secrets, because output is logged by lines.
func NewMasker(secrets []string) (m Masker) {
	lines := strings.Split(strings.Join(secrets, "\n"), "\n")
	// one secret may be a prefix of another
	slices.SortFunc(lines, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	var pairs []string
	for _, line := range lines {
		if line = strings.TrimSpace(line); strings.Trim(line, "*") != "" { // a text may be masked repeatedly
			pairs, m.longest = append(pairs, line, redact.Mask), max(m.longest, len(line))
		}
	}
	if pairs != nil {
		m.replacer = strings.NewReplacer(pairs...)
	}
	return m
}

// SplitSecrets undoes Hiding. It returns the environment of the action, and a Masker for its
// output.
func SplitSecrets(env []string) ([]string, Masker) {
	i := slices.IndexFunc(env, func(entry string) bool { return strings.HasPrefix(entry, secretsEntry) })
	if i < 0 {
		return env, Masker{}
	}
	return slices.Delete(slices.Clone(env), i, i+1), NewMasker([]string{env[i][len(secretsEntry):]})
}

// Mask returns text with *** in place of each secret.
func (m Masker) Mask(text string) string {
	if m.replacer == nil {
		return text
	}
	return m.replacer.Replace(text)
}
