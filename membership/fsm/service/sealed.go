package service

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// FormatWithSecrets is the cluster format that seals the secret parameters of services.
const FormatWithSecrets = 3

// Sealed has the encrypted values of a service's secret parameters (package service/secret).
type Sealed struct {
	// ID is a random identifier of the values. It changes with them, but not in a key rotation.
	ID string `json:"id"`
	// Key is the ID of the sealing key.
	Key string `json:"key"`
	// Data is sealed for SealOwner.
	Data []byte `json:"data"`
}

// SealOwner returns the name for which the secrets of a service are sealed (internal/seal).
func SealOwner(service string) string { return "service/" + service }

// SameSecrets reports whether two configurations have the same sealed values, or both have none.
func SameSecrets(a, b *Spec) bool {
	if a.Sealed == nil || b.Sealed == nil {
		return a.Sealed == b.Sealed
	}
	return a.Sealed.ID == b.Sealed.ID
}

// validateSealed checks that a configuration has sealed values if and only if it lists secret
// parameters.
func (s *Spec) validateSealed() error {
	if s.listsSecrets() != (s.Sealed != nil) {
		return fmt.Errorf("service %s: secret parameters and their encrypted values must be set together", s.Name)
	}
	if x := s.Sealed; x != nil {
		if key, err := hex.DecodeString(x.Key); err != nil || len(key) != 8 || x.ID == "" || len(x.Data) == 0 {
			return fmt.Errorf("service %s: the ID, key ID or data of the encrypted parameters is missing", s.Name)
		}
	}
	return nil
}

func (s *Spec) listsSecrets() bool {
	return anyResource(s.Resources, func(r *Resource) bool { return len(r.Secret) > 0 })
}

// Seal replaces the secrets that an earlier cluster format stored in cleartext with their sealed
// form. The values stay the same, so the service is not restarted. Value: nil.
type Seal struct {
	Name string `json:"name"`
	// Version is the Service.Version from which Resources were derived.
	Version   uint64     `json:"version"`
	Resources []Resource `json:"resources"`
	Sealed    Sealed     `json:"sealed"`
	// Failures are those of the service, with the secrets masked in their reasons.
	Failures []Failure `json:"failures,omitempty"`
}

// FSMKind implements fsm.Command.
func (Seal) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindSeal, 1 }

// Validate implements fsm.Validator.
func (c *Seal) Validate() error {
	return (&Spec{Name: c.Name, Resources: c.Resources, Sealed: &c.Sealed}).validateSealed()
}

func (m *Machine) seal(c *Seal) error {
	const op = "encrypt the secret parameters of service"
	s, err := m.get(op, c.Name)
	if err != nil {
		return err
	}
	sameTime := func(a, b Failure) bool { return a.At.Equal(b.At) }
	if s.Version != c.Version || s.Sealed != nil || !slices.EqualFunc(s.Failures, c.Failures, sameTime) {
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Name, Why: "the service was modified concurrently"}
	}
	s.Resources, s.Sealed, s.Failures = c.Resources, &c.Sealed, c.Failures
	return nil
}

// These suffixes mark the secrets of Owner.Previous and Service.Fallback in members.Sealed.Name. No
// service name has a slash.
const (
	previous = "/previous"
	fallback = "/fallback"
)

// Sealed implements members.Secrets.
func (m *Machine) Sealed() (out []members.Sealed) {
	out = m.sealedPasswords()
	add := func(name string, spec *Spec) {
		if spec != nil && spec.Sealed != nil {
			out = append(out, members.Sealed{Kind: members.SecretOfService, Name: name, Owner: SealOwner(spec.Name),
				Key: spec.Sealed.Key, Was: spec.Sealed.Data})
		}
	}
	for name, s := range m.s.Services {
		add(name+fallback, s.Fallback)
		if add(name, &s.Spec); s.Owner != nil {
			add(name+previous, s.Owner.Previous)
		}
	}
	slices.SortFunc(out, func(a, b members.Sealed) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Reseal implements members.Secrets. The service keeps its version, because its secrets are the same.
func (m *Machine) Reseal(index uint64, name, key string, next []byte) {
	if user, ok := strings.CutPrefix(name, passwordPrefix); ok {
		m.resealPassword(index, user, key, next)
		return
	}
	name, isPrevious := strings.CutSuffix(name, previous)
	name, isFallback := strings.CutSuffix(name, fallback)
	s := m.s.Services[name]
	spec := &s.Spec
	if isFallback {
		spec = new(*s.Fallback) // readers share the old one
		s.Fallback = spec
	}
	if isPrevious {
		spec = new(*s.Owner.Previous) // readers share the old one
		s.Owner.Previous = spec
	}
	spec.Sealed = &Sealed{ID: spec.Sealed.ID, Key: key, Data: slices.Clone(next)}
}
