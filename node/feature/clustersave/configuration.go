package clustersave

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
)

// Configuration is a saved cluster without the CA key and the gossip key, as a backup repository stores
// it. Every node can unlock a repository, and so can a console user who has added one, but neither may
// obtain the keys that grant access to the cluster (SAFETY §10.7).
type Configuration struct {
	savefile.Head
	// State is the saved cluster state. It belongs to the caller.
	State *machines.Cluster
	// Sealing is the cluster key that opens the secrets in State.
	Sealing seal.Key
}

// DecodeConfiguration decodes a file of SaveConfiguration. The argument ifDamaged is the next step for a
// damaged file.
func DecodeConfiguration(file []byte, passphrase, ifDamaged string) (*Configuration, error) {
	s, k, err := decodeFile(file, passphrase, ifDamaged)
	if err != nil {
		return nil, err
	}
	return &Configuration{Head: s.Head, State: s.state, Sealing: k.Sealing}, nil
}

// SaveConfiguration encodes the current Configuration and passes it to store. It works only on the
// leader, which may be a witness. Unlike a complete save, it also works during a key rotation.
func (b *Backups) SaveConfiguration(ctx context.Context, passphrase string, store func(api.Saved) error) (err error) {
	if err := b.Raft.Settle(ctx); err != nil {
		return localnode.NoLeader(err)
	}
	b.Saving(ctx, func() bool {
		err = b.saveConfiguration(ctx, passphrase, store)
		return err == nil
	})
	return err
}

func (b *Backups) saveConfiguration(ctx context.Context, passphrase string, store func(api.Saved) error) error {
	h, state, keyID, err := b.encodeState()
	if err != nil {
		return err
	}
	key, err := b.Keys.SealingKey(ctx, keyID)
	if err != nil {
		return err
	}
	saved, err := encodeFile(h, savefile.Keys{Sealing: key}, state, passphrase)
	if err != nil {
		return err
	}
	return store(saved)
}
