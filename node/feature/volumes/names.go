package volumes

import (
	"context"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Mutex is a mutex whose waiters give up when their context ends. The zero value is unlocked.
type Mutex struct {
	once sync.Once
	held chan struct{}
}

// Lock waits for the mutex, and returns the function that releases it.
func (l *Mutex) Lock(ctx context.Context) (unlock func(), err error) {
	l.once.Do(func() { l.held = make(chan struct{}, 1) })
	select {
	case l.held <- struct{}{}:
		return func() { <-l.held }, nil
	case <-ctx.Done():
		return nil, api.Errorf(api.CodeTimeout, "clusteradm status", "an earlier change has not finished; repeat the request")
	}
}

// applyNamed applies a command that gives a volume its name, unless check returns an error. The
// state machine accepts the names that earlier releases accepted, so the leader checks the stricter
// rules here, one command at a time.
func (m *Catalog) applyNamed(ctx context.Context, c fsm.Command, check func(*storage.Machine) error) error {
	unlock, err := m.naming.Lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	m.Cluster().Read(func(v machines.View) { err = check(v.Storage) })
	if err == nil {
		_, err = m.Apply(ctx, c)
	}
	return err
}

// checkName returns an error if a volume of owner may not get this name now. Next is the command
// that chooses another name.
func checkName(s *storage.Machine, who api.Principal, name, owner, next string) error {
	return checkNameOf(s, who, "", name, owner, next)
}

// checkNameOf is checkName for the existing volume with the UUID id, which may change the case of
// its own name.
func checkNameOf(s *storage.Machine, who api.Principal, id, name, owner, next string) error {
	if err := storage.CheckOwnedName(name, owner); err != nil {
		return api.Errorf(api.CodeUsage, next, "%v", err)
	}
	if storage.IsUUID(name) {
		return api.Errorf(api.CodeUsage, next, "invalid volume name %q: a name must not be a UUID", name)
	}
	switch other := s.Shared().VolumeNamedLike(name); {
	case other == nil, other.Config.UUID == id:
	case !who.Sees(other.Owner): // the other volume predates the tenant
		return api.Errorf(api.CodeExists, next, "volume name %s is not available", name)
	case other.Name == name:
		return nil // the state machine refuses it
	default:
		return api.Errorf(api.CodeExists, next,
			"volume name %s differs from volume %s only in case, and iSCSI target names ignore case", name, other.Name)
	}
	if prefix, _, dotted := strings.Cut(strings.ToLower(name), "."); dotted && owner == "" {
		if _, reserved := s.Quota(prefix); reserved {
			return api.Errorf(api.CodeUsage, next+", or "+advice.Run("volume create --tenant %s", prefix),
				"invalid volume name %q: names that begin with %q are reserved for tenant %s", name, prefix+".", prefix)
		}
	}
	return nil
}
