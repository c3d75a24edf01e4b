package voters

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/fence/arbiter"
)

func TestTheArbitersSecretIsSealed(t *testing.T) {
	t.Parallel()
	dir, spec := t.TempDir(), arbiter.Spec{Address: "third:7423", Secret: "TOKEN"}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	reload := func(when string, inClear bool) *File {
		t.Helper()
		f, err := Load(dir)
		must(err)
		text, err := os.ReadFile(f.path)
		must(err)
		if s := f.Get(); s.Arbiter != spec || s.Version != 7 || strings.Contains(string(text), "TOKEN") != inClear {
			t.Fatalf("%s: got %+v from\n%s", when, s, text)
		}
		return f
	}
	must(os.Mkdir(filepath.Join(dir, "pki"), 0o700))
	must(os.WriteFile(quorumStatePath(dir),
		[]byte(`{"arbiter":{"address":"third:7423","secret":"TOKEN"},"arbiter_version":7}`), 0o600))

	must(reload("as release 0.2.0 wrote it", true).Update(func(s *QuorumState) { s.Incarnation++ }))
	must(reload("before sealing", true).sealSecret())
	must(reload("after sealing", false).Update(func(s *QuorumState) { s.Incarnation++ }))
	must(os.Remove(reload("after an update", false).keyPath()))
	spec.Secret = ""
	reload("without the key", false)
}
