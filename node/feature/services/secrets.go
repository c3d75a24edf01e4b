package services

import (
	"context"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// sealStored seals the secret parameters that an earlier release has stored in cleartext.
func (s *services) sealStored(ctx context.Context) {
	for _, x := range s.state().List() {
		if x.Sealed != nil || !secret.InClear(&x.Spec) {
			continue
		}
		if !s.defining.TryLock() { // an edit may seal the service itself
			return
		}
		spec, err := s.Keys.SealService(ctx, &x.Spec, nil)
		if err == nil {
			maskFailures(x)
			s.apply(ctx, "encrypt the secret parameters of "+x.Name,
				service.Seal{Name: x.Name, Version: x.Version, Resources: spec.Resources, Sealed: *spec.Sealed,
					Failures: x.Failures})
		} else if ctx.Err() == nil {
			s.Log.Warn("cannot encrypt the secret parameters of a service", zap.String("service", x.Name), zap.Error(err))
		}
		s.defining.Unlock()
	}
}

// maskFailures masks the secrets in the failures of a service that has not been sealed yet, because
// release 0.2.0 recorded the output of an agent unmasked. x is a copy of the stored service.
func maskFailures(x *service.Service) {
	if x.Sealed != nil || len(x.Failures) == 0 {
		return
	}
	masker := resource.MaskerOf(&x.Spec)
	for i := range x.Failures {
		x.Failures[i].Why = masker.Mask(x.Failures[i].Why)
	}
}
