package verbs

import (
	"bytes"
	"slices"
	"testing"
)

// The volume group commands accept --socket too, although LVM2 has no such option.
func TestVolumeGroupsTakeTheSocket(t *testing.T) {
	t.Parallel()
	var out, errs bytes.Buffer
	o := IO{Out: &out, Err: &errs, Env: func(string) string { return "" }}
	if code := Run(t.Context(), "clusteradm", []string{"--socket", "/x/clusterd.sock", "vg", "list", "--help"}, o); code != 0 {
		t.Errorf("exit status %d: %s", code, &errs)
	}
	a := newApp("clusteradm", o)
	for _, args := range [][]string{{"--socket", "/x", "vg0"}, {"vg0", "--socket=/x"}} {
		rest, env := a.ownSocket(args)
		if !slices.Equal(rest, []string{"vg0"}) || env(EnvSocket) != "/x" || env("HOME") != "" {
			t.Errorf("%q: %q, with socket %q", args, rest, env(EnvSocket))
		}
	}
}
