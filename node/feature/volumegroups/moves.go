package volumegroups

import (
	"context"
	"regexp"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// moveInterval is how often a pvmove is resumed. lvmpolld ignores that while it is polling the move.
const moveInterval = 30 * time.Second

// moveDevice matches the device-mapper name of the mirror with which pvmove copies extents.
var moveDevice = regexp.MustCompile(`[^-](--)*-pvmove[0-9]+$`)

// resumeMoves keeps lvm2 polling the pvmoves of shared groups on this host. Its poller gives up after one failed
// lock request, and the other hosts cannot activate the volume until the move has ended.
func (g *volumeGroups) resumeMoves(ctx context.Context) {
	for g.Clock.Sleep(ctx, moveInterval) == nil {
		started, _ := kernelstate.StartedGroups(g.Config.DataDir) // the locks worker logs this error
		for _, group := range started {
			if active, _ := kernelstate.ActiveIn(group); !slices.ContainsFunc(active, moveDevice.MatchString) {
				continue
			}
			if err := sharedlv.ResumeMoves(ctx, group.Name); err != nil {
				g.Log.Warn("cannot resume a pvmove", zap.String("group", group.Name), zap.Error(err))
			}
		}
	}
}
