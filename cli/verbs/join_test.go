package verbs

import (
	"crypto/rand"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

func TestJoinPromptAcceptsAWrappedToken(t *testing.T) {
	t.Parallel()
	token, err := pki.NewToken([32]byte{}, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	text := token.Text()
	if len(text) != tokenLength {
		t.Fatalf("a token has %d characters, but tokenLength is %d", len(text), tokenLength)
	}
	for typed, want := range map[string]string{
		text + "\n": text,
		text[:40] + "\n  " + text[40:80] + "\n" + text[80:] + "\n": text,
		text[:80] + "\n\n": text[:80],
	} {
		f := newFake(t, map[string]any{"POST " + api.PathJoin: api.Done{}})
		code, screen := f.onTerminal(t, nil, typed, "join", "n1")
		if got := f.requests(); code != 0 || len(got) != 1 || got[0].Body["token"] != want {
			t.Errorf("typed %q: exit %d, requests %v, screen %q", typed, code, got, screen)
		}
	}
}
