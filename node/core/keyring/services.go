package keyring

import (
	"context"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// OpenService returns the stored configuration of a service with its secret parameters decrypted.
func (kr *Ring) OpenService(ctx context.Context, spec *service.Spec) (service.Spec, error) {
	if spec.Sealed == nil {
		return *spec, nil
	}
	key, err := kr.SealingKey(ctx, spec.Sealed.Key)
	if err != nil {
		return *spec, err
	}
	return secret.Open(spec, key)
}

// SealService converts a plaintext configuration to the form that the cluster state stores.
// The argument old is the current configuration in plaintext, or nil.
func (kr *Ring) SealService(ctx context.Context, spec, old *service.Spec) (service.Spec, error) {
	if !secret.InClear(spec) {
		out := *spec
		out.Sealed = nil
		return out, nil
	}
	key, err := kr.ClusterKey(ctx)
	if err != nil {
		return service.Spec{}, err
	}
	return secret.Seal(spec, old, key)
}
