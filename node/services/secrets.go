package services

import (
	"context"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// sealStored seals the secret parameters that an earlier cluster format stored in clear.
func (s *services) sealStored(ctx context.Context) {
	if s.Format() < service.FormatWithSecrets {
		return
	}
	for _, x := range s.state().List() {
		if x.Sealed != nil || !secret.InClear(&x.Spec) {
			continue
		}
		if !s.defining.TryLock() { // an edit may seal the service itself
			return
		}
		spec, err := s.Keys.SealService(ctx, &x.Spec, nil)
		if err == nil {
			s.apply(ctx, "seal the secret parameters of "+x.Name,
				service.Seal{Name: x.Name, Version: x.Version, Resources: spec.Resources, Sealed: *spec.Sealed})
		} else if ctx.Err() == nil {
			s.Log.Warn("cannot seal the secret parameters of a service", zap.String("service", x.Name), zap.Error(err))
		}
		s.defining.Unlock()
	}
}
