package volumegroups

import (
	"context"
	"regexp"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// The pause before a pvmove is polled again doubles within these limits. Without lvmpolld, each attempt leaves a
// process until the move has ended.
const (
	minMovePause = 30 * time.Second
	maxMovePause = 30 * time.Minute
)

// moveDevice matches the device-mapper name of the mirror with which pvmove copies extents.
var moveDevice = regexp.MustCompile(`[^-](--)*-pvmove[0-9]+$`)

// resumeMoves keeps lvm2 polling the pvmoves of shared groups on this host. Its poller gives up after one failed
// lock request, and the other hosts cannot activate the volume until the move has ended.
func (g *volumeGroups) resumeMoves(ctx context.Context) {
	for attempts := 0; g.Clock.Sleep(ctx, retry.Delay(minMovePause, maxMovePause, attempts)) == nil; {
		started, _ := startedGroups(g.Config.DataDir) // the locks worker logs this error
		resumed := false
		for _, group := range started {
			if active, _ := kernelstate.ActiveIn(group); !slices.ContainsFunc(active, moveDevice.MatchString) {
				continue
			}
			if err := sharedlv.ResumeMoves(ctx, group.Name); err != nil {
				g.Log.Warn("cannot resume a pvmove", zap.String("group", group.Name), zap.Error(err))
			} else {
				resumed = true
			}
		}
		attempts++
		if !resumed {
			attempts = 0
		}
	}
}
