package secret

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Seal returns the sealed form of an open configuration. old is the open form of the present
// configuration, or nil. If the secrets are the same as those of old, they keep their
// service.Sealed.ID, so that the change restarts nothing because of them.
func Seal(spec, old *service.Spec, key seal.Key) (service.Spec, error) {
	out, values := Masked(spec), clearValues(spec)
	out.Sealed = nil
	if len(values) == 0 {
		return out, nil
	}
	text, err := json.Marshal(values)
	if err != nil {
		return out, err
	}
	out.Sealed = &service.Sealed{ID: rand.Text(), Key: key.ID()}
	if old != nil && old.Sealed != nil && maps.Equal(values, clearValues(old)) {
		out.Sealed.ID = old.Sealed.ID
	}
	if out.Sealed.Data, err = key.Seal(service.SealOwner(spec.Name), text, rand.Reader); err != nil {
		return out, fmt.Errorf("encrypt the secret parameters of service %s: %w", spec.Name, err)
	}
	return out, nil
}

// Open returns the open form of a stored configuration, which keeps Spec.Sealed. A configuration
// without Spec.Sealed is returned as it is. With an error, the secrets of the result stay masked.
func Open(spec *service.Spec, key seal.Key) (service.Spec, error) {
	if spec.Sealed == nil {
		return *spec, nil
	}
	text, err := key.Open(service.SealOwner(spec.Name), spec.Sealed.Data)
	if err != nil {
		return *spec, fmt.Errorf("decrypt the secret parameters of service %s: %w", spec.Name, err)
	}
	var values map[string]string
	if json.Unmarshal(text, &values) != nil { // the error could quote a secret
		return *spec, fmt.Errorf("decrypt the secret parameters of service %s: the result is not a JSON object", spec.Name)
	}
	return rewritten(spec, func(r *service.Resource) {
		for _, key := range r.Secret {
			if value, ok := values[id(r, key)]; ok && r.Params != nil {
				r.Params[key] = value
			}
		}
		tidy(r)
	}), nil
}

// Locked reports whether a configuration has sealed secrets that have not been opened.
func Locked(spec *service.Spec) (locked bool) {
	each(spec.Resources, func(r *service.Resource) {
		locked = locked || slices.ContainsFunc(r.Secret, func(key string) bool { return r.Params[key] == Mask })
	})
	return locked && spec.Sealed != nil
}
