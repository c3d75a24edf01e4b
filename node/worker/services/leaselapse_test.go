package services

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The supervisors can detect an expired lease before the worker does. A start or stop that they interrupt
// makes the service stuck only if the service has left something.
func TestTheLeaseExpiresDuringAnAction(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, action := range []string{"start", "stop"} {
		for want, status := range map[string]int{"1 stopped": 3, "1 stuck": 0} {
			t.Run(action+" "+want, func(t *testing.T) {
				t.Parallel()
				r := newRig(t)
				// After the hang, each action outlasts a supervisor that has no lease.
				script := fmt.Sprintf(`#!/bin/sh
cd %s
if [ -e hangs ]; then sleep 1; [ $1 = status ] && exit %d; exit 1; fi
if [ $1 = %s ]; then touch hangs; exec sleep 1000; fi
`, r.dir, status, action)
				if err := writeScript(filepath.Join(r.dir, "init"), []byte(script)); err != nil {
					t.Fatal(err)
				}
				r.tell(1)
				r.lease(patience)
				r.own(1, "")
				if action == "stop" {
					r.says("1 started")
					r.own(1, "it moves")
				}
				r.until("the action hangs", func() bool { return r.has("hangs") })
				before := len(r.words())
				r.page(func(l *leasefile.Lease) { l.Set(1, env.Real{}.Now()) })
				r.until("the worker reports the result", func() bool { return len(r.words()) > before })
				if got := r.words()[before]; got != want {
					t.Errorf("the worker reports %q, want %q", got, want)
				}
			})
		}
	}
}
