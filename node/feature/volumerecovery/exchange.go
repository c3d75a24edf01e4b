package volumerecovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// exchange continues a volume from a spare copy. The copy first becomes a volume under a temporary name. One Raft
// command then exchanges the two, as in a restore in place (SAFETY §10.4). A repeated request continues with the
// steps that are left.
func (m *Recovery) exchange(ctx context.Context, who api.Principal, req api.Named[api.VolumeRecover]) (api.Done, error) {
	old, id := m.Storage().FindVolume(req.Name), req.Body.From
	if old == nil {
		return api.Done{}, status.VolumeNotFound(req.Name)
	}
	if old.Config.UUID == id {
		return m.finishExchange(ctx, id)
	}
	kept, err := volumes.NewReplacement(old.Name, uuid.NewString())
	if err != nil {
		return api.Done{}, err
	}
	kept.By = id
	c := storage.VolumeReplace{Request: uuid.NewString(), Old: old.Config.UUID, Identity: old.PortableIdentity(), Name: old.Name,
		Owner: old.Owner, Force: req.Body.Force, Spare: true, Kept: kept}
	if err := m.prepareSpare(ctx, who, old, &c); err != nil {
		return api.Done{}, err
	}
	if err := m.loader.Replace(ctx, c); err != nil {
		return api.Done{}, err
	}
	return m.finishExchange(ctx, id)
}

// prepareSpare turns the spare copy that c names into a served volume that is as large as old. It changes nothing if
// the exchange would be refused.
func (m *Recovery) prepareSpare(ctx context.Context, who api.Principal, old *storage.Volume, c *storage.VolumeReplace) error {
	id, size := c.Kept.By, max(old.Config.Size, old.Config.Want)
	x, err := m.findSpare(ctx, old, id)
	if err != nil {
		return err
	}
	if err := m.loader.CheckReplace(ctx, c, max(size, x.size), old.Config.BlockSize); err != nil {
		return err
	}
	nodes := &storage.Volume{Name: old.Name}
	nodes.Config.ISR = x.Nodes
	if err := placement.RefuseReplacement(m.Storage(), old.Config.UUID, nodes); err != nil {
		return err
	}
	switch x.CopyStep {
	case api.StepUndelete:
		err = m.deleter.Undelete(ctx, who, id, temporaryName(old, id))
	case api.StepAdopt:
		_, err = m.volumeAdopt(ctx, who, api.Named[api.VolumeAdopt]{Name: id, Body: api.VolumeAdopt{As: temporaryName(old, id)}})
	default: // it is a volume already
	}
	if err != nil {
		return err
	}
	m.catalog.AwaitServed(ctx, id)
	v := m.Storage().Volumes[id]
	switch {
	case v == nil:
		return status.VolumeNotFound(id)
	case v.Unproven() || !m.catalog.Served(id, v.Config.Primary):
		return api.Errorf(api.CodeConflict, advice.Run("volume status %s", v.Name)+"; then "+recovery.Command(old.Name, id),
			"volume %s is unchanged, because the spare copy, which is now volume %s, is not served yet", old.Name, v.Name)
	case v.Config.Size < size:
		_, err = m.editor.ResizeVolume(ctx, who, v, size)
	}
	return err
}

// findSpare returns the spare copy of v with the given UUID.
func (m *Recovery) findSpare(ctx context.Context, v *storage.Volume, id string) (spare, error) {
	if x := m.Storage().Volumes[id]; x != nil && x.Name == temporaryName(v, id) { // an earlier request was interrupted
		return spare{RecoverySource: api.RecoverySource{From: id, Nodes: x.Config.Members()}, size: x.Config.Size}, nil
	}
	all, silent := m.spareCopies(ctx)
	i := slices.IndexFunc(all, func(x spare) bool { return x.From == id && x.of != nil && x.of.Config.UUID == v.Config.UUID })
	switch {
	case i < 0:
		return spare{}, api.Errorf(api.CodeNotFound, recovery.ListCommand(v.Name), "%s",
			advice.JoinWarnings(fmt.Sprintf("spare copy %.80q of volume %s not found", id, v.Name), silentWarning(silent)))
	case all[i].Step != api.StepExchange:
		return spare{}, api.Errorf(api.CodeRefused, recovery.ListCommand(v.Name), "volume %s cannot continue from spare copy %s: %s",
			v.Name, id, cmp.Or(all[i].Obstacle, "it must be promoted"))
	case all[i].plain && v.Encrypted:
		return spare{}, api.Errorf(api.CodeRefused, recovery.Command(v.Name, id)+" --as NAME",
			"volume %s cannot continue from spare copy %s, because the volume is encrypted and the copy is not", v.Name, id)
	}
	return all[i], nil
}

// finishExchange gives the volume with the UUID id, which has replaced another one, to its hosts.
func (m *Recovery) finishExchange(ctx context.Context, id string) (api.Done, error) {
	s := m.Storage()
	var kept *storage.Volume
	for _, x := range s.Volumes {
		if x.IsReplaced() && x.Replaced.By == id && (kept == nil || x.Revision > kept.Revision) {
			kept = x
		}
	}
	v := s.Volumes[id]
	if v == nil || kept == nil {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm volume recover", "spare copy %q not found", id)
	}
	if err := m.loader.FinishReplace(ctx, storage.VolumeReplace{Old: kept.Config.UUID, Name: v.Name, Kept: storage.Replacement{By: id}}); err != nil {
		return api.Done{}, err
	}
	text := fmt.Sprintf("volume %s continues from the spare copy, with its WWID and its LUNs; its previous contents are kept as volume %s, "+
		"until you run %s", v.Name, kept.Name, advice.Run("volume delete %s", kept.Name))
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}
