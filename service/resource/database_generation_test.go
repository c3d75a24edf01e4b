package resource

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestDirectoriesFromDifferentTimes(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	// The function interrupt makes a renewal fail at the given rename.
	const prelude = `set -e; script=$1; mkdir bin data redo undo old; printf 'redo\nundo' >list; ln -s /bin/true bin/sync
renew() { sh -c "$script" sh data list "$1"; }
interrupt() { ! sh -c 'n=0; mv() { [ $((n += 1)) != '$1' ] && command mv "$@"; }; '"$script" sh data list "cut$1"; }
renew first; cp -r data redo undo old; renew second
`
	for events, refused := range map[string]bool{
		":":                               false,
		"cp -r old/* .":                   false,
		"cp -r old/data .":                true,
		"cp -r old/undo .":                true,
		"cp -r old/redo .; ! renew third": true,
		"rm data/*; interrupt 2":          false,
		"interrupt 2":                     false,
		"interrupt 3; interrupt 2":        false,
		"ln -s data link; printf 'link\\nredo\\nundo' >list; interrupt 3": false,
		"interrupt 4": false,
	} {
		dir := t.TempDir()
		if out, err := shell(t, dir, prelude+events, renewGenerations); err != nil {
			t.Fatalf("%s: %v: %s", events, err, out)
		}
		out, err := shell(t, dir, compareGenerations, "data", "redo\nundo")
		if (err != nil) != refused || strings.Contains(out, "different times") != refused {
			t.Errorf("%s: %v: %s", events, err, out)
		}
	}
}
