package apigen

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// extraTypes lists the documents that no route names.
var extraTypes = []any{api.ErrorBody{}, api.ListQuery{}, api.ForAnyone}

// kind is the JSON form of a type.
type kind int

const (
	kindAny kind = iota
	kindBool
	kindInteger
	kindNumber
	kindString
	kindTime
	kindDuration
	kindBytes
	kindArray
	kindMap
	kindList // api.List
	kindNamed
)

// shape describes the JSON values of a Go type.
type shape struct {
	kind     kind
	name     string // of a kindNamed
	elem     *shape // of a kindArray, kindMap or kindList
	nullable bool
}

// definition is a named type: an object with fields, or a string with known values.
type definition struct {
	doc    string
	fields []field
	values []string
}

type field struct {
	name, doc string
	shape     shape
	optional  bool
}

// operation is a route with the shapes of its bodies, which are nil if there is none.
type operation struct {
	api.Route
	request, response *shape
}

// model is the description of the API from which the files are written.
type model struct {
	*source
	operations  []operation
	definitions map[string]*definition
	list        *definition // api.List, whose items have kindAny

	types     map[string]reflect.Type // the Go type of each definition
	responses map[string]reflect.Type // the types that are in responses
	errs      []error
}

// newModel describes the routes. The comments come from the Go files in dir.
func newModel(dir string, routes []api.Route) (*model, error) {
	s, err := readSource(dir)
	if err != nil {
		return nil, err
	}
	m := &model{source: s, definitions: map[string]*definition{}, types: map[string]reflect.Type{}}
	m.list = &definition{doc: s.docs["List"], fields: m.fieldsOf(reflect.TypeFor[api.List[any]](), false)}
	// The responses come first, so that the types that requests share with them are known.
	for _, r := range routes {
		m.operations = append(m.operations, operation{Route: r, response: m.body(r.Out, false)})
	}
	for _, v := range extraTypes {
		m.body(v, false)
	}
	m.responses = maps.Clone(m.types)
	for i, r := range routes {
		m.operations[i].request = m.body(r.In, true)
	}
	return m, errors.Join(m.errs...)
}

func (m *model) body(v any, request bool) *shape {
	if v == nil {
		return nil
	}
	s := m.shapeOf(reflect.TypeOf(v), request)
	return &s
}

// shapeOf returns the shape of t, and adds the definitions that the shape refers to.
func (m *model) shapeOf(t reflect.Type, request bool) shape {
	switch t {
	case reflect.TypeFor[time.Time]():
		return shape{kind: kindTime}
	case reflect.TypeFor[time.Duration]():
		return shape{kind: kindDuration}
	case reflect.TypeFor[json.RawMessage]():
		return shape{kind: kindAny}
	case reflect.TypeFor[[]byte]():
		return shape{kind: kindBytes, nullable: true}
	case reflect.TypeFor[api.PackedAction]():
		return m.structShape(reflect.TypeFor[api.Action](), request)
	case reflect.TypeFor[api.Words]():
		return shape{kind: kindArray, elem: &shape{kind: kindString}, nullable: true}
	}
	if t.Kind() == reflect.Pointer {
		s := m.shapeOf(t.Elem(), request)
		s.nullable = true
		return s
	}
	if t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		m.errs = append(m.errs, fmt.Errorf("%v has its own JSON encoding: add the type to shapeOf", t))
	}
	switch zero := reflect.Zero(t); {
	case t.Kind() == reflect.Bool:
		return shape{kind: kindBool}
	case zero.CanInt(), zero.CanUint():
		return shape{kind: kindInteger}
	case zero.CanFloat():
		return shape{kind: kindNumber}
	case t.Kind() == reflect.String && m.enums[t.Name()] == nil:
		return shape{kind: kindString}
	case t.Kind() == reflect.String:
		m.definitions[t.Name()] = &definition{doc: m.docs[t.Name()], values: m.enums[t.Name()]}
		return shape{kind: kindNamed, name: t.Name()}
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return shape{kind: kindArray, elem: new(m.shapeOf(t.Elem(), request)), nullable: t.Kind() == reflect.Slice}
	case t.Kind() == reflect.Map:
		return shape{kind: kindMap, elem: new(m.shapeOf(t.Elem(), request)), nullable: true}
	case t.Kind() == reflect.Struct:
		return m.structShape(t, request)
	case t.Kind() != reflect.Interface:
		m.errs = append(m.errs, fmt.Errorf("%v has no JSON form", t))
	}
	return shape{kind: kindAny}
}

// structShape defines a struct. Every field of a request is optional, so a type that is also in
// responses gets a second definition whose name ends in "Input".
func (m *model) structShape(t reflect.Type, request bool) shape {
	if typeName(t) == "List" {
		items, _ := t.FieldByName("Items")
		return shape{kind: kindList, elem: new(m.shapeOf(items.Type.Elem(), request))}
	}
	name := t.Name()
	if request && m.responses[name] != nil {
		name += "Input"
	}
	switch known := m.types[name]; {
	case name == "" || known != nil && known != t:
		m.errs = append(m.errs, fmt.Errorf("%v needs a name that no other type of the API has", t))
	case known == nil:
		m.types[name] = t
		m.definitions[name] = &definition{doc: m.docs[t.Name()], fields: m.fieldsOf(t, request)}
	}
	return shape{kind: kindNamed, name: name}
}

// fieldsOf returns the JSON fields of a struct, including those of its embedded structs.
func (m *model) fieldsOf(t reflect.Type, request bool) (fields []field) {
	for f := range t.Fields() {
		tag := strings.Split(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && tag[0] == "":
			fields = append(fields, m.fieldsOf(f.Type, request)...)
		case !f.IsExported() || tag[0] == "-":
		case tag[0] == "":
			m.errs = append(m.errs, fmt.Errorf("%v.%s has no JSON name", t, f.Name))
		default:
			s := m.shapeOf(f.Type, request)
			omitted := slices.Contains(tag[1:], "omitempty") || slices.Contains(tag[1:], "omitzero")
			alwaysSet := typeName(t) == "List" || t == reflect.TypeFor[api.ErrorBody]()
			s.nullable = s.nullable && !omitted && !alwaysSet
			fields = append(fields, field{tag[0], m.docs[typeName(t)+"."+f.Name], s, omitted || request})
		}
	}
	return fields
}

// typeName returns the name of t without its type arguments.
func typeName(t reflect.Type) string {
	name, _, _ := strings.Cut(t.Name(), "[")
	return name
}
