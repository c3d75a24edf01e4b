package supervisor

import (
	"io"
	"os"
	"strings"
	"testing"
)

// A secret must be masked wherever a read or the limit of the output cuts it.
func TestOutputHidesASecretAtEveryOffset(t *testing.T) {
	t.Parallel()
	const secret = "QRSTUVWXYZ"
	env, masker := SplitSecrets(Hiding([]string{"A=b"}, []string{secret + "\n", "*"}))
	if len(env) != 1 {
		t.Errorf("the action gets the environment %q", env)
	}
	if got := NewMasker([]string{"ab", "abcd"}).Mask("abcd ab"); got != "*** ***" {
		t.Errorf("a secret that begins with another one is shown as %q", got)
	}
	for _, daemon := range []bool{false, true} {
		for cut := range len(secret) {
			for padding := maxOutput - len(secret); padding <= maxOutput+len(secret); padding++ {
				r, w, err := os.Pipe()
				if err != nil {
					t.Fatal(err)
				}
				o := &output{journal: &journal{lines: make(chan string, 10)}, masker: masker, buf: make([]byte, 32<<10),
					finished: daemon}
				dots := strings.Repeat(".", padding)
				for _, chunk := range []string{dots + secret[:cut], secret[cut:] + dots + "\n"} {
					_, writeErr := io.WriteString(w, chunk)
					if _, err := o.read(r.Fd()); err != nil || writeErr != nil {
						t.Fatal(err, writeErr)
					}
				}
				_, _ = r.Close(), w.Close()
				close(o.journal.lines)
				got := string(o.text)
				for line := range o.journal.lines {
					got += line
				}
				if rest := strings.Trim(got, ".\n"); strings.ContainsAny(rest, secret) || daemon && rest != "***" {
					t.Fatalf("daemon %v, cut %d, padding %d: the output has %q", daemon, cut, padding, rest)
				}
			}
		}
	}
}
