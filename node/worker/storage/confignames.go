package storage

import (
	"reflect"
	"slices"
	"strconv"

	"github.com/blockhouse-san/blockhouse/target"
)

// configNames assigns names to target configurations. Consecutive configurations that are equal get the
// same name. The zero value is ready to use.
type configNames struct {
	cfg     *target.Config
	numbers []uint64
	n       uint64
	made    uint64 // last number assigned to a shown
}

// number gives x the number of old if both have the same configuration and device sizes. Sizes
// count because the target notifies initiators of a new size only when it is reconfigured, and a
// resize may change nothing else.
func (n *configNames) number(x, old *builtTarget) {
	if old != nil && slices.Equal(x.sizes, old.sizes) &&
		shallowEqual(reflect.ValueOf(&x.conf).Elem(), reflect.ValueOf(&old.conf).Elem()) {
		x.conf, x.number = old.conf, old.number
		return
	}
	n.made++
	x.number = n.made
}

// of returns the name of a configuration. It is called often with mostly unchanged input, so it
// avoids formatting the configuration and compares targets by their numbers.
func (n *configNames) of(cfg *target.Config, targets []*builtTarget) string {
	numbers := make([]uint64, len(targets))
	for i, x := range targets {
		numbers[i] = x.number
	}
	rest := *cfg
	rest.Targets = nil
	if n.cfg == nil || !slices.Equal(numbers, n.numbers) ||
		!shallowEqual(reflect.ValueOf(&rest).Elem(), reflect.ValueOf(n.cfg).Elem()) {
		n.cfg, n.numbers = &rest, numbers
		n.n++
	}
	return strconv.FormatUint(n.n, 10)
}

// shallowEqual compares two values of one type by content, but compares pointers by address. A recreated
// device or gate therefore counts as different.
func shallowEqual(a, b reflect.Value) bool {
	switch a.Kind() {
	case reflect.Struct:
		for i := range a.NumField() {
			if !shallowEqual(a.Field(i), b.Field(i)) {
				return false
			}
		}
		return true
	case reflect.Slice:
		if a.Len() != b.Len() {
			return false
		}
		if a.Len() == 0 || a.UnsafePointer() == b.UnsafePointer() {
			return true
		}
		fallthrough
	case reflect.Array:
		for i := range a.Len() {
			if !shallowEqual(a.Index(i), b.Index(i)) {
				return false
			}
		}
		return true
	case reflect.Map:
		if a.Len() != b.Len() {
			return false
		}
		for it := a.MapRange(); it.Next(); {
			if v := b.MapIndex(it.Key()); !v.IsValid() || !shallowEqual(it.Value(), v) {
				return false
			}
		}
		return true
	case reflect.Interface:
		if a.IsNil() || b.IsNil() {
			return a.IsNil() && b.IsNil()
		}
		return a.Elem().Type() == b.Elem().Type() && shallowEqual(a.Elem(), b.Elem())
	case reflect.Pointer, reflect.Func, reflect.Chan, reflect.UnsafePointer:
		return a.UnsafePointer() == b.UnsafePointer()
	}
	return a.Equal(b)
}
