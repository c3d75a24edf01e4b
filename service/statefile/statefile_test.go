package statefile

import (
	"fmt"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

func TestLeftListsActiveServices(t *testing.T) {
	t.Parallel()
	run := t.TempDir()
	left := func(boot, want string) {
		t.Helper()
		if got, err := Left(run, boot); err != nil || fmt.Sprint(got) != want {
			t.Errorf("left in %s: %q, %v; want %s", boot, got, err, want)
		}
	}
	left("b1", "[]")
	if err := os.Mkdir(Dir(run), 0o700); err != nil {
		t.Fatal(err)
	}
	err := Write(Dir(run), "b1", map[string]*reconcile.Local{
		"db":  {Phase: service.Stuck, Failure: &service.Failure{Why: "it does not end"}},
		"nas": {Phase: service.Stopped},
		"web": {Phase: service.Started},
	})
	if err != nil {
		t.Fatal(err)
	}
	left("b1", "[service db may still be running: it does not end service web may still be running]")
	left("b2", "[]") // nothing survives a reboot
	if err := os.WriteFile(path(Dir(run)), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Left(run, "b1"); err == nil {
		t.Error("what cannot be read proves that nothing is left")
	}
}
