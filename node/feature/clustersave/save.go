package clustersave

import (
	"context"
	"errors"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
)

// save returns the cluster's state and keys as one backup file (see package backup).
func (b *Backups) save(ctx context.Context, _ api.Principal, q api.Save) (saved api.Saved, err error) {
	if q.StoredKeys != "" {
		err = b.recordSaved(ctx, strings.Split(q.StoredKeys, ","))
		return api.Saved{APIVersion: api.Version, Cluster: b.Identity.Get().Cluster}, err
	}
	if len(q.Passphrase) < savefile.MinPassphrase {
		return api.Saved{}, api.Errorf(api.CodeUsage, "",
			"the passphrase is too short (%d bytes): it must have at least %d bytes, because it protects the cluster's keys",
			len(q.Passphrase), savefile.MinPassphrase)
	}
	if err := b.Raft.Settle(ctx); err != nil {
		return api.Saved{}, localnode.NoLeader(err)
	}
	if q.WillConfirm {
		ids := b.unsavedKeyIDs()
		saved, err = b.Encode(q.Passphrase)
		saved.UnconfirmedKeys = strings.Join(ids, ",")
		return saved, err
	}
	b.Saving(ctx, func() bool {
		saved, err = b.Encode(q.Passphrase)
		return err == nil
	})
	return saved, err
}

// Encode returns this node's copy of the cluster state, and the cluster's keys, as a backup file. The
// caller must make sure that the copy is current.
func (b *Backups) Encode(passphrase string) (api.Saved, error) {
	if c, _ := b.Keys.Change(); c.Open() {
		return api.Saved{}, api.Errorf(api.CodeConflict,
			"run clusteradm cluster rotate-keys to see which nodes the rotation is waiting for",
			"a key rotation is in progress; save the cluster after it has finished")
	}
	ca, err := b.Keys.Authority()
	if err != nil {
		return api.Saved{}, err
	}
	cert, key, err := ca.Encode()
	if err != nil {
		return api.Saved{}, err
	}

	id := b.Identity.Get()
	h, state, sealing, err := b.encodeState()
	if err != nil {
		return api.Saved{}, err
	}
	if sealing != "" && len(id.ClusterKey) == 0 {
		return api.Saved{}, api.Errorf(api.CodeConflict, "repeat the command",
			"%s has not received the key that encrypts the cluster's secrets yet", id.Node)
	}
	saved, err := encodeFile(h, savefile.Keys{Authority: string(cert), AuthorityKey: string(key),
		Trusted: string(pki.EncodeCAs(b.Keys.Files.CAs()...)), Gossip: id.GossipKey, Sealing: id.ClusterKey}, state,
		passphrase)
	if err == nil {
		b.Event("cluster.saved", "the cluster configuration was saved to a backup file", map[string]any{"index": h.Index})
	}
	return saved, err
}

// encodeState returns this node's copy of the cluster state, and the ID of the key that seals its secrets.
func (b *Backups) encodeState() (h savefile.Head, state []byte, keyID string, err error) {
	id := b.Identity.Get()
	h = savefile.Head{Cluster: id.Cluster, UUID: id.UUID, Node: id.Node, Saved: b.Clock.Wall().UTC(),
		Release: version.String(), Life: b.Life()}
	for {
		var after string
		b.Cluster().Read(func(v machines.View) { h.Index, keyID = v.Index, keyring.Wanted(v) })
		state, err = b.Cluster().Encode()
		b.Cluster().Read(func(v machines.View) { after = keyring.Wanted(v) })
		if after == keyID { // otherwise a key rotation has resealed the secrets in the meantime
			return h, state, keyID, err
		}
	}
}

func encodeFile(h savefile.Head, k savefile.Keys, state []byte, passphrase string) (api.Saved, error) {
	file, err := savefile.Encode(h, k, state, passphrase)
	if errors.Is(err, savefile.ErrTooLarge) {
		return api.Saved{}, api.Errorf(api.CodeRefused, "remove services, volumes or targets that you no longer need",
			"save the cluster: %v", err)
	}
	if err != nil {
		return api.Saved{}, err
	}
	return api.Saved{APIVersion: api.Version, Cluster: h.Cluster, Index: h.Index, Time: h.Saved, File: file}, nil
}
