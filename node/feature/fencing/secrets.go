package fencing

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// openSecrets decrypts and returns the secret options of a device.
func openSecrets(key seal.Key, d *fencing.Device) (map[string]string, error) {
	b, err := key.Open(fencing.SealOwner(d.Name), d.Sealed)
	if err != nil {
		return nil, fmt.Errorf("decrypt the secrets of fence device %s: %w", d.Name, err)
	}
	var out map[string]string
	if err := json.Unmarshal(b, &out); err != nil {
		return nil, fmt.Errorf("read the secrets of fence device %s: %w", d.Name, err)
	}
	return out, nil
}

// Secrets returns the decrypted secret options of the given devices, by device name.
func (f *Fencer) Secrets(ctx context.Context, devices []fencing.Device) (map[string]map[string]string, error) {
	out := map[string]map[string]string{}
	for i := range devices {
		d := &devices[i]
		if len(d.Sealed) == 0 {
			continue
		}
		key, err := f.SealingKey(ctx, d.Key)
		if err != nil {
			return nil, err
		}
		if out[d.Name], err = openSecrets(key, d); err != nil {
			return nil, err
		}
	}
	return out, nil
}
