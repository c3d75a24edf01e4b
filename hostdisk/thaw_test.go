package hostdisk

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"
)

func TestForcedDetachKeepsTimeForTheLogout(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	for _, force := range []bool{false, true} {
		thawCtx, stop := thawContext(ctx, force)
		if end, _ := thawCtx.Deadline(); (time.Until(end) < 30*time.Minute) != force {
			t.Errorf("force %v: the thaw gets %v of one hour", force, time.Until(end))
		}
		stop()
	}
}

// A mount that hangs receives the host's unmounts, is not repeated, and is killed with its parent.
func TestHangingMountOfAThaw(t *testing.T) {
	dir := t.TempDir()
	fakeProgram(t, "unshare", `cd '`+dir+`'; test -e started && exit; echo "$*" >started; sleep 600 & wait`)
	thaw := func(ctx context.Context) error { return mountAndThaw(ctx, dir+"/lock", "/dev/x", "ext4", "") }
	await := func(what string, done func() bool) {
		for end := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("timed out waiting for %s", what)
			}
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	first := make(chan error, 1)
	go func() { first <- thaw(ctx) }()
	await("the first mount", func() bool { return readTrimmed(dir, "started") != "" })
	if thaw(t.Context()) == nil {
		t.Error("a second mount has started")
	}
	cancel()
	if <-first == nil {
		t.Error("the canceled mount has succeeded")
	}
	await("the end of the first mount", func() bool { return thaw(t.Context()) == nil })
	if args, err := os.ReadFile(dir + "/started"); err != nil || !strings.Contains(string(args), "--propagation slave") {
		t.Errorf("got the arguments %q, %v", args, err)
	}
}
