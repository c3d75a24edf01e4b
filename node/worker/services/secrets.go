package services

import (
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// The worker keeps the secret parameters of its services in cleartext only in memory. Its state
// file has the sealed form, which the next worker opens again.

// lockedWarning is reported for a service whose secrets the node cannot open.
const lockedWarning = "the service is neither started nor checked, because the node does not have the key of its secret parameters yet"

// openSecrets opens the configurations that this node runs or is to run. A configuration stays
// locked (secret.Locked) if the key does not fit, and the next step tries again.
func (r *runner) openSecrets(v reconcile.View, key seal.Key) {
	for name, s := range v.Services {
		if s.Owner != nil && s.Owner.Node == v.Node || r.local[name].Lives() {
			s.Spec, _ = secret.Open(&s.Spec, key)
		}
	}
	for name, l := range r.local {
		if !l.Lives() {
			continue
		}
		if spec, changed := localSpec(&l.Spec, v.Services[name], key); changed {
			next := *l // work in progress reads l
			next.Spec = spec
			r.setLocal(name, &next)
		}
	}
}

// localSpec returns the configuration with which a service was started, with its secrets open and
// with their latest sealed form. s is the service in the cluster state, or nil.
func localSpec(started *service.Spec, s *service.Service, key seal.Key) (_ service.Spec, changed bool) {
	spec := *started
	if !secret.Locked(started) {
		// The cluster has sealed a value with which the service already runs.
		if s == nil || service.SameSecrets(started, &s.Spec) || !service.SameResources(started.Resources, s.Resources) {
			return spec, false
		}
		spec.Resources, spec.Sealed = s.Resources, s.Sealed
		return spec, true
	}

	// After a key rotation, only the cluster state has the values under the present key.
	sources := []*service.Spec{started}
	if s != nil {
		sources = append(sources, &s.Spec)
		if s.Owner != nil && s.Owner.Previous != nil {
			sources = append(sources, s.Owner.Previous)
		}
	}
	for _, source := range sources {
		if service.SameSecrets(started, source) {
			spec.Sealed = source.Sealed
			open, err := secret.Open(&spec, key)
			if err == nil {
				// The state file also masks the secrets that an earlier release has stored without sealing them.
				open, err = secret.Inherit(&open, source)
			}
			if err == nil && !secret.Locked(&open) {
				return open, true
			}
		}
	}
	return *started, false
}

// needsLockedSecrets reports whether a step would start resources without their secrets.
func (r *runner) needsLockedSecrets(s reconcile.Step) bool {
	switch {
	case s.As != nil:
		return secret.Locked(&s.As.Spec)
	case s.Do == reconcile.Reload:
		return secret.Locked(s.To) || secret.Locked(&r.local[s.Name].Spec)
	}
	return s.Do == reconcile.Start && secret.Locked(&r.local[s.Name].Spec)
}

// maskOldSecrets removes the secrets that release 0.2.0 left in the state file: the parameters of
// stopped services, and whatever an agent printed when it failed.
func (r *runner) maskOldSecrets() {
	for _, l := range r.local {
		if !secret.InClear(&l.Spec) {
			continue
		}
		if l.Failure != nil {
			l.Failure.Why = resource.MaskerOf(&l.Spec).Mask(l.Failure.Why)
		}
		r.unsaved = true // forStateFile masks the parameters
	}
}

// forStateFile returns the services without clear secrets. The exception is a running service whose
// secrets the cluster has not sealed yet, because the next worker has to stop it with them.
func forStateFile(mem map[string]*reconcile.Local) map[string]*reconcile.Local {
	out := make(map[string]*reconcile.Local, len(mem))
	for name, l := range mem {
		stored := *l
		if l.Spec.Sealed != nil || !l.Lives() {
			stored.Spec = secret.Masked(&l.Spec)
		}
		out[name] = &stored
	}
	return out
}
