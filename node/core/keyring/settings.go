package keyring

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// SealSetting returns the value for the setting name, which starts with settings.SealedPrefix. Both
// public and secret are encoded as JSON.
func (kr *Ring) SealSetting(ctx context.Context, name string, public, secret any) (string, error) {
	key, err := kr.ClusterKey(ctx)
	if err != nil {
		return "", err
	}
	visible, publicErr := json.Marshal(public)
	plain, plainErr := json.Marshal(secret)
	sealed, sealErr := key.Seal(name, plain, rand.Reader)
	value, valueErr := json.Marshal(settings.Sealed{Public: visible, Key: key.ID(), Secret: sealed})
	if err := errors.Join(publicErr, plainErr, sealErr, valueErr); err != nil {
		return "", fmt.Errorf("encode the setting %s: %w", name, err)
	}
	return string(value), nil
}

// OpenSetting decodes the secret part of the setting name into secret.
func (kr *Ring) OpenSetting(ctx context.Context, name string, value settings.Sealed, secret any) error {
	key, err := kr.SealingKey(ctx, value.Key)
	if err != nil {
		return err
	}
	plain, err := key.Open(name, value.Secret)
	if err == nil {
		err = json.Unmarshal(plain, secret)
	}
	if err != nil {
		return fmt.Errorf("decrypt the setting %s: %w", name, err)
	}
	return nil
}
