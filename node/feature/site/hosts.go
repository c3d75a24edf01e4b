package site

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// addHosts adds the hosts outside the cluster with their restrictions, so that a new token gets no more than the old
// one had, and so that a revocation can be repeated. A tenant registers its own hosts again.
func (p *planner) addHosts() {
	for name, h := range sorted(p.lost.storage.Hosts) {
		if h.Tenant != "" || h.Key == "" || p.here.storage.Hosts[name] != nil && p.earlier[keyOf(kindHost, name)] == nil {
			continue
		}
		x := newItem(kindHost, name)
		for _, id := range h.VolumeIDs() {
			if key := p.volumeKey(id); p.states[key] == api.SitePending || p.states[key] == api.SiteDone {
				x.Needs = append(x.Needs, key)
			}
		}
		if h.Volumes != "" && len(x.Needs) == 0 {
			p.leaveOut(kindHost, name, "none of the volumes that its token allowed is recovered",
				advice.Run("host token create %s FILE --volume VOLUME", name))
			continue
		}
		x.note("its token is no longer valid; if the token was revoked after the save, run " + advice.Run("host token revoke %s", name))
		x.Next = advice.Run("host token create %s FILE", name)
		p.add(x, action{Host: &hostAction{VolumeKeys: x.Needs}})
	}
}

// hostAction registers a host with a key that no token has.
type hostAction struct {
	// VolumeKeys has the items of the volumes that the host may attach. It is empty for a host without a restriction.
	VolumeKeys []string `json:"volume_keys,omitempty"`
}

func (a *hostAction) perform(ctx context.Context, r *run, x *item) error {
	if r.Storage().Hosts[x.Name] != nil {
		return nil
	}
	var volumes []string
	for _, key := range a.VolumeKeys {
		volumes = append(volumes, r.volume(key))
	}
	return r.apply(ctx, storage.HostSet{Name: x.Name, Key: fmt.Sprintf("%x", sha256.Sum256([]byte(r.requestID(x)))),
		Volumes: strings.Join(volumes, ",")})
}
