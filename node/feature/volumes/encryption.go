package volumes

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// checkEncryption refuses to encrypt a backing store that the user specified.
func checkEncryption(q *api.VolumeCreate) error {
	if q.Encrypted && q.Store != "" {
		return api.Errorf(api.CodeUsage, "omit --store, or put the backing store on a LUKS device",
			"--encrypt cannot be combined with --store: the existing data would stay on the backing store unencrypted")
	}
	return nil
}

// prepareEncryption makes sure that the nodes of a new or adopted volume can encrypt it, if it is
// encrypted. An old storage worker would store the plaintext.
func (m *Admin) prepareEncryption(ctx context.Context, v *storage.NewVolume) error {
	if !v.Encrypted {
		return nil
	}
	if _, err := m.Keys.CommitMasterKeys(ctx); err != nil {
		return err
	}
	p := m.View(ctx)
	return status.RequireWorkers(&p, slices.Concat(v.Config.ISR, v.Absent), storage.FormatWithEncryption,
		"encrypt volume "+v.Name)
}
