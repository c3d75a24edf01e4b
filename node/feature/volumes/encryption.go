package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// checkEncryption refuses to encrypt a backing store that the user specified.
func checkEncryption(q *api.VolumeCreate) error {
	if q.Encrypted && q.Store != "" {
		return api.Errorf(api.CodeUsage, "omit --store, or put the backing store on a LUKS device",
			"--encrypt cannot be combined with --store: the existing data would stay on the backing store unencrypted")
	}
	return nil
}

// prepareEncryption commits the master keys if a new or adopted volume is encrypted.
func (m *Creator) prepareEncryption(ctx context.Context, v *storage.NewVolume) error {
	if !v.Encrypted {
		return nil
	}
	_, err := m.Keys.CommitMasterKeys(ctx)
	return err
}
