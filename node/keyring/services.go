package keyring

import (
	"context"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// OpenService returns a stored configuration of a service with its secret parameters in clear.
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

// SealService returns an open configuration in the form that the cluster format in force stores.
// old is the open form of the present configuration, or nil.
func (kr *Ring) SealService(ctx context.Context, spec, old *service.Spec) (service.Spec, error) {
	if kr.Format() < service.FormatWithSecrets || !secret.InClear(spec) {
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
