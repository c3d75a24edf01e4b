package services

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// A program that cannot be executed has left nothing behind, unless its start has run (SAFETY
// §8.6).
func TestWhatCannotBeExecuted(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, body string
		mode       os.FileMode
		phase, why string
	}{
		{"mode", "#!/bin/sh\n", 0o644, "stopped", "permission denied"},
		{"directory", "", os.ModeDir, "stopped", "is a directory"},
		{"interpreter", "#!/bin/sh\r\n", 0o755, "stopped", `interpreter "/bin/sh\r"`},
		{"env", "#!/usr/bin/env no-such-shell\n", 0o755, "stopped", `interpreter "no-such-shell"`},
		{"ran", "#!/bin/sh\ntest $1 = start && chmod -x $0\nexit 126\n", 0o755, "stuck", "cannot determine whether"},
	} {
		for _, kind := range []string{"script", "ocf:test:x"} {
			t.Run(c.name+" "+kind, func(t *testing.T) {
				t.Parallel()
				r := newRig(t)
				file := filepath.Join(r.dir, "resource.d", "test", "x")
				err := os.MkdirAll(filepath.Dir(file), 0o755)
				if err == nil && c.mode.IsDir() {
					err = os.Mkdir(file, 0o755)
				} else if err == nil {
					syscall.ForkLock.RLock() // a child that has the file open for writing would cause ETXTBSY
					err = os.WriteFile(file, []byte(c.body), c.mode)
					syscall.ForkLock.RUnlock()
				}
				if err != nil {
					t.Fatal(err)
				}
				params := map[string]string{"path": file}
				r.s.Resources = []service.Resource{ // the second one is never reached
					{Type: kind, Name: "a", Params: params}, {Type: kind, Name: "b", Params: params}}
				r.tell(1)
				r.lease(patience)
				r.own(1, "")
				r.until("it says something", func() bool { return len(r.words()) > 0 })
				if got := r.words()[0]; got != "1 "+c.phase {
					t.Fatalf("it says %q", got)
				}
				boot, err := env.BootID()
				if err != nil {
					t.Fatal(err)
				}
				mem, err := statefile.Read(statefile.Dir(r.dir), boot)
				if err != nil {
					t.Fatal(err)
				}
				if f := mem["db"].Failure; !strings.Contains(f.Why, c.why) || f.Hard != (c.phase == "stopped") {
					t.Errorf("%+v, want %q", f, c.why)
				}
			})
		}
	}
}
