package printable_test

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

func TestShorten(t *testing.T) {
	t.Parallel()
	for _, filler := range []string{"x", "€", "x y", "x\n"} {
		got := printable.Shorten("volume " + strings.Repeat(filler, 500_000) + " not found")
		if len(got) > 500 || !strings.HasPrefix(got, "volume ") || !strings.HasSuffix(got, " not found") ||
			!utf8.ValidString(got) {
			t.Errorf("filler %q: got %.600q", filler, got)
		}
	}
	if many := strings.Repeat("an ordinary error\n", 500); printable.Shorten(many) != many {
		t.Error("a list of ordinary errors was shortened")
	}
}
