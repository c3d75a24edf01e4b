package machines_test

import (
	"encoding"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

var rewriteFormat = flag.Bool("rewrite-format1", false,
	"write the fields of format 1 anew: only ever before its first release")

const format1 = "testdata/format1.txt"

// field is one value in a JSON document.
type field struct {
	line  string // "1/5 secret.sealed bytes"
	omit  bool   // omitted when empty, or nested in a value that is
	steps []int  // path of field indexes, through lists, maps and pointers
}

// fieldsOf lists what JSON writes for a type, one line for each value.
func fieldsOf(t reflect.Type, path string, omit bool, steps []int, in []reflect.Type) (out []field) {
	leaf := func(kind string) []field { return []field{{path + " " + kind, omit, slices.Clone(steps)}} }
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if p := reflect.PointerTo(t); p.Implements(reflect.TypeFor[json.Marshaler]()) ||
		p.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return leaf(t.String())
	}
	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		if t.Elem().Kind() == reflect.Uint8 {
			return leaf("bytes")
		}
		return fieldsOf(t.Elem(), path+"[]", omit, steps, in)
	case reflect.Map:
		return fieldsOf(t.Elem(), path+"{}", omit, steps, in)
	case reflect.Struct:
		if slices.Contains(in, t) {
			return leaf("again " + t.String())
		}
		for i := range t.NumField() {
			f := t.Field(i)
			name, opts, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name == "-" || !f.IsExported() && !f.Anonymous {
				continue
			}
			sub := path + "." + name
			if name == "" {
				sub = path + "." + f.Name
				if f.Anonymous {
					sub = path
				}
			}
			may := omit || strings.Contains(opts, "omitempty") || strings.Contains(opts, "omitzero")
			out = append(out, fieldsOf(f.Type, sub, may, append(slices.Clone(steps), i),
				append(slices.Clone(in), t))...)
		}
		if t.NumField() == 0 {
			return leaf("empty")
		}
		return out
	}
	return leaf(t.Kind().String())
}

// only sets the field at the end of steps in v, and no other field.
func only(v reflect.Value, steps []int) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		only(v.Elem(), steps)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		only(v.Index(0), steps)
	case reflect.Map:
		e := reflect.New(v.Type().Elem()).Elem()
		only(e, steps)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.New(v.Type().Key()).Elem(), e)
	case reflect.Struct:
		if len(steps) > 0 {
			only(v.Field(steps[0]), steps[1:])
		}
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(1)
	}
}

// Format 1 is used by clusters during a rolling upgrade, so an older binary must be able to read
// everything that is written while it is active. An older binary stops at unknown fields, kinds and
// sections.
func TestFirstFormatIsFrozen(t *testing.T) {
	t.Parallel()
	c := empty(t)
	now := map[string]field{}
	command, section := map[string]fsm.Kind{}, map[string]fsm.ID{}
	kinds := c.Kinds()
	for _, id := range slices.Sorted(maps.Keys(kinds)) {
		for _, k := range kinds[id] {
			if _, migrates := k.New().(*settings.Migrate); k.Since > 1 || migrates { // no older node receives Migrate
				continue
			}
			name := fmt.Sprintf("%d/%d %s", id, k.Number, k.Name)
			for _, f := range fieldsOf(reflect.TypeOf(k.New()), name, false, nil, nil) {
				now[f.line], command[f.line] = f, k
			}
		}
	}
	sections := map[fsm.ID]any{fsm.Members: members.State{}, fsm.Fence: fencing.State{}, fsm.Storage: storage.State{},
		fsm.PR:        pr.State{},
		fsm.Lockspace: lockspace.State{}, fsm.Config: settings.State{}}
	versions := c.Sections(1)
	for id, v := range versions {
		for _, f := range fieldsOf(reflect.TypeOf(sections[id]), fmt.Sprintf("section %d version %d", id, v), false,
			nil, nil) {
			now[f.line], section[f.line] = f, id
		}
	}

	if *rewriteFormat {
		if err := os.WriteFile(format1, []byte(strings.Join(slices.Sorted(maps.Keys(now)), "\n")+"\n"),
			0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(format1)
	if err != nil {
		t.Fatal(err)
	}
	frozen := strings.Split(strings.TrimSpace(string(b)), "\n")
	for _, l := range frozen {
		if _, ok := now[l]; !ok {
			t.Errorf("%s: a node that knows only format 1 expects it", l)
		}
	}
	for l, f := range now {
		if slices.Contains(frozen, l) {
			continue
		}
		if !f.omit {
			t.Errorf("%s: an older node refuses it, also empty: omitempty is missing", l)
		}
		k, ok := command[l]
		if !ok {
			if newest := c.Sections(machines.Format); newest[section[l]] == versions[section[l]] {
				t.Errorf("%s: a section with it must be of a newer version (fsm.Sectioned)", l)
			}
			continue
		}
		cmd := reflect.ValueOf(k.New())
		only(cmd.Elem(), f.steps)
		if _, _, v := cmd.Interface().(fsm.Command).FSMKind(); v < 2 || int(v) > 1+len(k.Later) || k.Later[v-2] < 2 {
			t.Errorf("%s: an older node refuses it: a command that has it must be of a version that a later format "+
				"introduced (fsm.Kind.Later), not %d", l, v)
		}
	}
}
