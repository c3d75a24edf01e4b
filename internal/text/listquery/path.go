package listquery

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// field is a JSON field of a struct.
type field struct {
	name                string
	index               []int
	typ                 reflect.Type
	omitEmpty, omitZero bool
}

// fieldsOf returns the JSON fields of a struct, including those of its embedded structs.
func fieldsOf(t reflect.Type) (out []field) {
	for _, f := range reflect.VisibleFields(t) {
		if tag := strings.Split(f.Tag.Get("json"), ","); tag[0] != "" && tag[0] != "-" {
			out = append(out, field{tag[0], f.Index, f.Type, slices.Contains(tag[1:], "omitempty"),
				slices.Contains(tag[1:], "omitzero")})
		}
	}
	return out
}

func findField(fields []field, name string) (field, error) {
	var names []string
	for _, f := range fields {
		if f.name == name {
			return f, nil
		}
		names = append(names, f.name)
	}
	return field{}, fmt.Errorf("unknown field %.40q: must be one of %s", name, strings.Join(names, ", "))
}

// omits reports whether encoding/json leaves out the field if it has the value v.
func (f field) omits(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Struct:
		return f.omitZero && v.IsZero()
	case reflect.Slice, reflect.Map:
		return f.omitEmpty && v.Len() == 0 || f.omitZero && v.IsNil()
	}
	return (f.omitEmpty || f.omitZero) && v.IsZero()
}

// path selects a field of an item, possibly within nested structs, maps and arrays.
type path struct {
	steps []step
	typ   reflect.Type // of the selected field
	// many is set if the path leads through an array, so that it selects several values.
	many bool
}

// step selects a field of a struct by its index, or an entry of a map by its key.
type step struct {
	index []int
	key   reflect.Value
}

// wordList is a string that JSON shows as an array.
type wordList interface{ List() []string }

var (
	timeType     = reflect.TypeFor[time.Time]()
	durationType = reflect.TypeFor[time.Duration]()
	wordListType = reflect.TypeFor[wordList]()
)

// element returns the type of the values within t, after all pointers and arrays.
func element(t reflect.Type) (_ reflect.Type, array bool) {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t, array = t.Elem(), array || t.Kind() == reflect.Slice
	}
	return t, array || t.Implements(wordListType)
}

func isObject(t reflect.Type) bool {
	return t.Kind() == reflect.Map || t.Kind() == reflect.Struct && t != timeType
}

func parsePath(item reflect.Type, text string) (path, error) {
	p := path{typ: item}
	for rest, more := text, true; more; {
		t, array := element(p.typ)
		p.many = p.many || array
		name := rest
		if !isObject(t) {
			return p, fmt.Errorf("unknown field %.80q: %s has no fields", text, strings.TrimSuffix(text, "."+rest))
		}
		if t.Kind() == reflect.Map && !isObject(t.Elem()) {
			more = false // the key of a label may contain dots
		} else {
			name, rest, more = strings.Cut(rest, ".")
		}
		if t.Kind() == reflect.Map && t.Key().Kind() == reflect.String {
			p.steps, p.typ = append(p.steps, step{key: reflect.ValueOf(name).Convert(t.Key())}), t.Elem()
			continue
		}
		if t.Kind() == reflect.Map {
			return p, fmt.Errorf("the entries of %.80q cannot be selected", text)
		}
		f, err := findField(fieldsOf(t), name)
		if err != nil {
			return p, err
		}
		p.steps, p.typ = append(p.steps, step{index: f.index}), f.typ
	}
	return p, nil
}

// follow returns the value that s selects in v. A missing entry of a map counts as the zero value.
func (s step) follow(v reflect.Value) reflect.Value {
	if s.index != nil {
		return v.FieldByIndex(s.index)
	}
	if entry := v.MapIndex(s.key); entry.IsValid() {
		return entry
	}
	return reflect.Zero(v.Type().Elem())
}

// indirect returns the value to which v points. A nil pointer counts as the zero value.
func indirect(v reflect.Value) reflect.Value {
	if v.Kind() == reflect.Pointer && v.IsNil() {
		return reflect.Zero(v.Type().Elem())
	}
	return reflect.Indirect(v)
}

// asArray converts a wordList to a slice, and returns any other value unchanged.
func asArray(v reflect.Value) reflect.Value {
	if v.Kind() == reflect.String && v.Type().NumMethod() > 0 {
		if words, ok := reflect.TypeAssert[wordList](v); ok {
			return reflect.ValueOf(words.List())
		}
	}
	return v
}

// value returns the field that p selects in an item. The path must not lead through an array.
func (p path) value(item reflect.Value) reflect.Value {
	for _, s := range p.steps {
		item = indirect(s.follow(item))
	}
	return asArray(item)
}

// anyValue reports whether match accepts one of the values that the steps select in v.
func anyValue(v reflect.Value, steps []step, match func(reflect.Value) bool) bool {
	switch v = asArray(indirect(v)); {
	case v.Kind() == reflect.Slice:
		for i := range v.Len() {
			if anyValue(v.Index(i), steps, match) {
				return true
			}
		}
		return false
	case len(steps) == 0:
		return match(v)
	}
	return anyValue(steps[0].follow(v), steps[1:], match)
}

// number returns a number, a time or a Boolean as a float64, which is exact up to 2^53.
func number(v reflect.Value) float64 {
	switch {
	case v.CanInt():
		return float64(v.Int())
	case v.CanUint():
		return float64(v.Uint())
	case v.CanFloat():
		return v.Float()
	case v.Kind() == reflect.Bool && v.Bool():
		return 1
	}
	if t, ok := reflect.TypeAssert[time.Time](v); ok {
		return float64(t.UnixMicro())
	}
	return 0
}
