package lockd

import (
	"context"
	"path"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// refreshVolume handles the request with which lvextend ends if the volume may be active on other hosts.
// The command has released the group's lock by then.
func (se *session) refreshVolume(ctx context.Context, m message) response {
	volume := strings.TrimPrefix(path.Clean(m.text("path")), "/dev/") // lvm2 writes /dev//GROUP/VOLUME
	group, name, _ := strings.Cut(volume, "/")
	g, err := se.s.group(group)
	if err != nil {
		return response{result: resultOf(err)}
	}
	hosts, err := g.otherUsers(ctx, name)
	switch {
	case err != nil:
		return response{result: resultOf(err)}
	case len(hosts) == 0:
		return response{}
	case se.s.o.Refresh == nil:
		return response{result: cannot}
	}
	if err := se.s.o.Refresh(ctx, volume, hosts); err != nil {
		se.s.o.Log.Warn("cannot refresh a logical volume on the other hosts", zap.String("volume", volume), zap.Error(err),
			zap.String("next", "on "+strings.Join(hosts, ", ")+", run "+advice.Shell("lvchange --refresh %s", volume)))
		return response{result: cannot}
	}
	return response{}
}

// otherUsers returns the other hosts on which a volume of the group is active. The request has only the
// name of the volume, which the note of each lock repeats. A volume cannot be renamed while it is shared.
func (g *group) otherUsers(ctx context.Context, name string) (hosts []string, _ error) {
	j, err := g.waitWithTimeout(ctx)
	if err != nil {
		return nil, err
	}
	all, err := j.space.Locks(ctx)
	for _, h := range all {
		if h.Owner == volumeOwner && h.Node != g.s.o.Node && strings.HasPrefix(h.Note, name+": ") {
			hosts = append(hosts, h.Node)
		}
	}
	slices.Sort(hosts)
	return hosts, err
}
