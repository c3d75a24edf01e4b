package verbs

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// After a reboot, a disk that is unavailable or hangs does not block the other disks.
func TestUnavailableDiskDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		tries := map[string]int{}
		failed := attachWithRetry(ctx, []hostdisk.Wish{{Volume: "hangs"}, {Volume: "unreachable"}, {Volume: "refused"},
			{Volume: "late"}, {Volume: "well"}}, time.Millisecond, func(ctx context.Context, w hostdisk.Wish) error {
			tries[w.Volume]++
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case w.Volume == "hangs":
				<-ctx.Done()
				return ctx.Err()
			case w.Volume == "refused":
				return api.Errorf(api.CodeRefused, "", "another host has attached the disk")
			case w.Volume == "unreachable", w.Volume == "late" && tries["late"] == 1:
				return api.Errorf(api.CodeUnreachable, "", "no path is up")
			}
			return nil
		})
		if len(failed) != 3 || failed["hangs"] == nil || failed["unreachable"] == nil || failed["refused"] == nil {
			t.Errorf("not there: %v", failed)
		}
		if tries["refused"] != 1 || tries["well"] != 1 || tries["late"] != 2 || tries["unreachable"] < 2 {
			t.Errorf("tries: %v", tries)
		}
	})
}
