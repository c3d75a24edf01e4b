package hostdisk

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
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
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	first := make(chan error, 1)
	go func() { first <- thaw(ctx) }()
	testwait.Until(t, "the first mount", time.Minute, func() bool { return readTrimmed(dir, "started") != "" })
	if thaw(t.Context()) == nil {
		t.Error("a second mount has started")
	}
	cancel()
	if <-first == nil {
		t.Error("the canceled mount has succeeded")
	}
	testwait.Until(t, "the end of the first mount", time.Minute, func() bool { return thaw(t.Context()) == nil })
	if args, err := os.ReadFile(dir + "/started"); err != nil || !strings.Contains(string(args), "--propagation slave") {
		t.Errorf("got the arguments %q, %v", args, err)
	}
}
