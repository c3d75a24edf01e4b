package keyring

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// The master keys seal the key files of encrypted replicas (internal/volume/volumekey). They are a secret
// in the cluster state, which a key rotation reseals in one Raft entry. A rotation therefore changes
// no key file, and cannot leave one behind. A master key is never removed or replaced.

// masterSetting holds the concatenated master keys.
const masterSetting = settings.SealedPrefix + volumekey.Feature

// maxMasterKeys limits the cluster's own master key and the imported ones together.
const maxMasterKeys = 64

// MasterKeysIn returns the master keys of a cluster state whose secrets are sealed with key. If
// the state has none, the result is the master key that the cluster would create.
func MasterKeysIn(v machines.View, key seal.Key) ([]seal.Key, error) {
	s, ok := v.Settings.GetSealed(masterSetting)
	if !ok && len(key) == seal.KeySize {
		return []seal.Key{volumekey.FirstMaster(key)}, nil
	}
	plain, err := key.Open(masterSetting, s.Secret)
	if err != nil {
		return nil, fmt.Errorf("decrypt the master keys of encrypted volumes: %w", err)
	}
	return slices.Collect(slices.Chunk(seal.Key(plain), seal.KeySize)), nil
}

func encodeMasterKeys(masters []seal.Key, key seal.Key) (string, error) {
	sealed, err := key.Seal(masterSetting, slices.Concat(masters...), rand.Reader)
	if err != nil {
		return "", err
	}
	value, err := json.Marshal(settings.Sealed{Key: key.ID(), Secret: sealed})
	return string(value), err
}

// PinMasterKey adds the master key to a saved state that has none. A restore calls it before it
// replaces key, from which the cluster has derived its master key since the save.
func PinMasterKey(v machines.View, key seal.Key) error {
	if _, ok := v.Settings.GetSealed(masterSetting); ok || len(key) == 0 || v.Settings.Format() < storage.FormatWithEncryption {
		return nil
	}
	value, err := encodeMasterKeys([]seal.Key{volumekey.FirstMaster(key)}, key)
	if err == nil {
		v.Settings.Overwrite(masterSetting, value)
	}
	return err
}

// MasterKeys returns the master keys for the storage worker. The result is empty until the keys
// are committed and this node can decrypt them.
func (kr *Ring) MasterKeys(v machines.View) []seal.Key {
	s, ok := v.Settings.GetSealed(masterSetting)
	id := kr.ID.Get()
	key := id.Sealing(s.Key)
	if !ok || key == nil {
		return nil
	}
	masters, err := MasterKeysIn(v, key)
	if err != nil {
		kr.Log.Error("encrypted volumes cannot be opened", zap.Error(err))
	}
	return masters
}

// CommitMasterKeys runs on the leader. It makes sure that the cluster state has the cluster's own
// master key and the imported ones, and returns how many of the imported keys were new.
func (kr *Ring) CommitMasterKeys(ctx context.Context, imported ...seal.Key) (added int, err error) {
	for range 3 { // another request or a key rotation may change the setting concurrently
		added, err = kr.commitMasterKeys(ctx, imported)
		if !errors.Is(err, fsm.ErrConflict) && !errors.Is(err, seal.ErrOpen) {
			break
		}
	}
	return added, err
}

func (kr *Ring) commitMasterKeys(ctx context.Context, imported []seal.Key) (added int, err error) {
	stored := kr.setting(masterSetting)
	if stored.Value != "" && len(imported) == 0 {
		return 0, nil
	}
	key, err := kr.ClusterKey(ctx)
	if err != nil {
		return 0, err
	}
	var masters []seal.Key
	kr.Cluster().Read(func(v machines.View) {
		stored = voters.Setting(v, masterSetting)
		masters, err = MasterKeysIn(v, key)
	})
	if err != nil {
		return 0, err
	}
	for _, k := range imported {
		if len(k) != seal.KeySize {
			return 0, api.Errorf(api.CodeUsage, "", "invalid master key: must have %d bytes", seal.KeySize)
		}
		if !slices.ContainsFunc(masters, func(m seal.Key) bool { return m.ID() == k.ID() }) {
			masters, added = append(masters, k), added+1
		}
		if len(masters) > maxMasterKeys {
			return 0, api.Errorf(api.CodeRefused, "", "a cluster can have at most %d master keys", maxMasterKeys)
		}
	}
	if stored.Value != "" && added == 0 {
		return 0, nil
	}
	value, err := encodeMasterKeys(masters, key)
	if err == nil {
		_, err = kr.Apply(ctx, settings.Set{Key: masterSetting, Value: value, Version: stored.Version})
	}
	return added, err
}

// keepMasterKey commits the master key before a rotation retires the key from which it is derived.
// A backup from before the rotation then also opens the volumes that are encrypted later.
func (kr *Ring) keepMasterKey(ctx context.Context) error {
	_, err := kr.CommitMasterKeys(ctx)
	return err
}
