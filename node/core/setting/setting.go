// Package setting stores typed values in the cluster-wide settings (membership/fsm/settings). A
// feature uses it for small state that operators change and that Apply does not need to validate,
// such as a policy or a schedule.
package setting

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Key names one setting whose value is a T in JSON. Declare one Key variable for each setting.
type Key[T any] struct {
	// Name is the key in the cluster state. It is part of the stored format.
	Name string

	// updating serializes Update. The state machine takes a second change from the same version to
	// the same value for a retry, so both callers would believe that they had made the change.
	updating sync.Mutex
}

// Get returns the value from the local cluster state, or the zero value if it has never been set.
func (k *Key[T]) Get(h localnode.Host) (value T, err error) {
	h.Cluster().Read(func(v machines.View) { value, err = k.In(v) })
	return value, err
}

// In is like Get for a caller that is already reading the cluster state.
func (k *Key[T]) In(v machines.View) (T, error) {
	stored, _ := v.Settings.Get(k.Name)
	return k.decode(stored.Value)
}

func (k *Key[T]) decode(text string) (value T, err error) {
	if text == "" {
		return value, nil
	}
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		var zero T
		return zero, fmt.Errorf("read the setting %s: %w", k.Name, err)
	}
	return value, nil
}

// Update calls change with the current value, commits the result and returns it. It works only on
// the leader. If change returns an error or leaves the value as it was, Update commits nothing. If
// another update was committed in between, Update calls change again with the newer value.
func (k *Key[T]) Update(ctx context.Context, h localnode.Host, change func(*T) error) (T, error) {
	k.updating.Lock()
	defer k.updating.Unlock()
	var zero T
	for {
		var stored settings.Value
		h.Cluster().Read(func(v machines.View) { stored, _ = v.Settings.Get(k.Name) })
		value, err := k.decode(stored.Value)
		if err != nil {
			return zero, err
		}
		before, err := json.Marshal(value)
		if err != nil {
			return zero, err
		}
		if err := change(&value); err != nil {
			return zero, err
		}
		after, err := json.Marshal(value)
		if err != nil {
			return zero, err
		}
		if string(after) == string(before) {
			return value, nil
		}
		_, err = h.Apply(ctx, settings.Set{Key: k.Name, Value: string(after), Version: stored.Version})
		switch {
		case err == nil:
			return value, nil
		case !IsConflict(err) || ctx.Err() != nil:
			return zero, err
		}
	}
}
