package setting

import (
	"context"
	"errors"
	"reflect"
	"sync"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Table names a collection in which each item is a setting of its own, with a T in JSON as its value.
// Reading or changing one item costs the same in a table of any size. Declare one Table variable for each
// collection. All results are copies that the caller may change.
type Table[T any] struct {
	// Prefix precedes the ID of an item in its key. It is part of the stored format, and no other key may
	// start with it.
	Prefix string

	updating sync.Mutex // see Key.updating
	cache    Cache[T]
}

func (t *Table[T]) key(id string) *Key[T] { return &Key[T]{Name: t.Prefix + id} }

// Get returns an item from the local cluster state, and reports whether it exists.
func (t *Table[T]) Get(h localnode.Host, id string) (value T, found bool, err error) {
	h.Cluster().Read(func(v machines.View) { value, found, err = t.In(v, id) })
	return value, found, err
}

// In is like Get for a caller that is already reading the cluster state.
func (t *Table[T]) In(v machines.View, id string) (value T, found bool, err error) {
	stored, found := v.Settings.Get(t.Prefix + id)
	value, err = t.key(id).decode(stored.Value)
	return value, found, err
}

// All returns all items from the local cluster state by their IDs. It decodes only the items that have
// changed since the last call. If an item is malformed, All returns an error and no items.
func (t *Table[T]) All(h localnode.Host) (all map[string]T, err error) {
	h.Cluster().Read(func(v machines.View) { all, err = t.AllIn(v) })
	return all, err
}

// AllIn is like All for a caller that is already reading the cluster state.
func (t *Table[T]) AllIn(v machines.View) (map[string]T, error) {
	items, err := t.cache.Items(v, t.Prefix)
	if err != nil {
		return nil, err
	}
	all := make(map[string]T, len(items))
	for _, item := range items {
		all[item.ID] = *Clone(item.Value)
	}
	return all, nil
}

// Update is like Key.Update for one item. If the item does not exist, change receives the zero value, and
// the item is created unless change leaves that value as it was.
func (t *Table[T]) Update(ctx context.Context, h localnode.Host, id string, change func(*T) error) (T, error) {
	t.updating.Lock()
	defer t.updating.Unlock()
	return t.key(id).Update(ctx, h, change)
}

// Delete removes an item, if it exists. It works only on the leader.
func (t *Table[T]) Delete(ctx context.Context, h localnode.Host, id string) error {
	t.updating.Lock()
	defer t.updating.Unlock()
	for {
		var stored settings.Value
		var found bool
		h.Cluster().Read(func(v machines.View) { stored, found = v.Settings.Get(t.Prefix + id) })
		if !found {
			return nil
		}
		_, err := h.Apply(ctx, settings.Delete{Key: t.Prefix + id, Version: stored.Version})
		if refusal, ok := errors.AsType[*fsm.Error](err); ok && refusal.Kind == fsm.KindNotFound {
			return nil
		}
		if !IsConflict(err) || ctx.Err() != nil {
			return err
		}
	}
}

// IsConflict reports whether a change was refused because a setting no longer had the expected version.
func IsConflict(err error) bool {
	refusal, ok := errors.AsType[*fsm.Error](err)
	return ok && refusal.Kind == fsm.KindConflict
}

// Item is a decoded setting in a Cache.
type Item[T any] struct {
	ID     string
	Stored settings.Value
	// Value is shared by all readers, so a caller changes only a Clone of it.
	Value *T
}

// Cache holds the decoded settings that have one prefix. Its zero value is ready for concurrent use.
type Cache[T any] struct {
	mu    sync.Mutex
	items []Item[T] // sorted by ID
}

// Items returns the settings whose keys start with prefix, sorted by the rest of their keys. It decodes
// only those that have changed since the last call. The caller must not change the result.
func (c *Cache[T]) Items(v machines.View, prefix string) ([]Item[T], error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	keys, old := v.Settings.KeysWithPrefix(prefix), c.items
	items := make([]Item[T], len(keys))
	for i, key := range keys {
		item := &items[i]
		item.ID = key[len(prefix):]
		item.Stored, _ = v.Settings.Get(key)
		for len(old) > 0 && old[0].ID < item.ID {
			old = old[1:]
		}
		// The text decides and not the version, because a process may read the states of several clusters.
		if len(old) > 0 && old[0].Stored.Value == item.Stored.Value {
			item.Value = old[0].Value
			continue
		}
		value, err := (&Key[T]{Name: key}).decode(item.Stored.Value)
		if err != nil {
			return nil, err
		}
		item.Value = &value
	}
	c.items = items
	return items, nil
}

// Clone returns a deep copy of a value that was decoded from JSON. Unexported fields are copied shallowly.
func Clone[T any](value *T) *T {
	detach(reflect.ValueOf(&value).Elem())
	return value
}

// detach replaces everything that v refers to with a copy.
func detach(v reflect.Value) {
	copyOf := func(x reflect.Value) reflect.Value {
		c := reflect.New(x.Type()).Elem()
		c.Set(x)
		detach(c)
		return c
	}
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for i := range v.NumField() {
			detach(v.Field(i))
		}
	case !v.CanSet() || v.IsZero():
	case kind == reflect.Pointer:
		v.Set(copyOf(v.Elem()).Addr())
	case kind == reflect.Interface:
		v.Set(copyOf(v.Elem()))
	case kind == reflect.Map:
		c := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, element := range v.Seq2() {
			c.SetMapIndex(key, copyOf(element))
		}
		v.Set(c)
	case kind == reflect.Slice || kind == reflect.Array:
		if kind == reflect.Slice {
			v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		}
		for i := 0; i < v.Len() && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			detach(v.Index(i))
		}
	}
}
