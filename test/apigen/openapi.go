package apigen

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

type object = map[string]any

const description = "The management API of a Blockhouse cluster. Each node serves it on a Unix socket, and with " +
	"mutual TLS on port 7420. `x-callers` names the callers that may use an operation, and `x-watchable` marks the " +
	"operations that can be topics of `/v1/watch`. Later releases may add fields, and values of `x-extensible-enum`."

var (
	pathParameter = regexp.MustCompile(`\{(\w+)\}`)
	word          = regexp.MustCompile(`[A-Za-z0-9]+`)
)

// openAPI returns the content of api/openapi.json.
func (m *model) openAPI() ([]byte, error) {
	schemas, parameters, paths := object{}, object{}, map[string]object{}
	for name, d := range m.definitions {
		schemas[name] = d.schema()
	}
	for _, f := range m.definitions["ListQuery"].fields {
		parameters[f.name] = object{"name": f.name, "in": "query", "description": f.doc, "schema": f.shape.schema()}
	}
	delete(schemas, "ListQuery")
	for _, o := range m.operations {
		if o.response != nil && o.response.kind == kindList {
			list := m.list.schema()
			list["properties"].(object)["items"] = object{"type": "array", "items": o.response.elem.schema()}
			schemas[o.response.elem.name+"List"] = list
		}
		if paths[o.Path] == nil {
			paths[o.Path] = object{}
		}
		paths[o.Path][strings.ToLower(o.Method)] = m.operation(o)
	}

	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", " ")
	err := e.Encode(object{
		"openapi": "3.0.3",
		"info":    object{"title": "Blockhouse", "version": api.Version, "description": description},
		"servers": []object{{"url": "https://{node}:7420", "variables": object{"node": object{"default": "localhost"}}}},
		"paths":   paths,
		"components": object{"schemas": schemas, "parameters": parameters, "responses": object{
			"Error": object{"description": "The request failed.",
				"content": object{"application/json": object{"schema": reference("schemas", "ErrorBody")}}}}},
	})
	if err != nil {
		return nil, fmt.Errorf("encode the OpenAPI document: %w", err)
	}
	return b.Bytes(), nil
}

func (m *model) operation(o operation) object {
	words := wordsOf(o.Path)
	id := camelCase(strings.ToLower(o.Method), words)
	content := object{"text/plain": object{"schema": object{"type": "string"}}}
	binary := object{"application/octet-stream": object{"schema": object{"type": "string", "format": "binary"}}}
	switch {
	case o.Binary() && o.Method == "GET":
		content = binary
	case o.Streams():
		content = object{"text/event-stream": object{"schema": o.response.schema()}}
	case o.response != nil:
		content = object{"application/json": object{"schema": o.response.schema()}}
	case o.Path != "/metrics":
		content = object{"application/json": object{"schema": object{"type": "object"}}}
	}
	out := object{"operationId": id, "tags": words[:1], "x-callers": o.Who, "responses": object{
		"200":     object{"description": "The request succeeded.", "content": content},
		"default": reference("responses", "Error"),
	}}
	if o.Text != "" {
		out["description"] = o.Text
	}
	if o.Watchable() {
		out["x-watchable"] = true
	}
	if o.request != nil {
		out["requestBody"] = object{"content": object{"application/json": object{"schema": o.request.schema()}}}
	} else if o.Binary() && o.Method != "GET" {
		out["requestBody"] = object{"content": binary}
	}
	if parameters := m.parameters(o); parameters != nil {
		out["parameters"] = parameters
	}
	return out
}

// parameters returns the parameters of the route's request type, and those of a list.
func (m *model) parameters(o operation) (out []object) {
	d := o.Declaration()
	for _, p := range d.Parameters {
		parameter := object{"name": p.Name, "in": "query", "schema": m.parameterSchema(p)}
		if p.InPath {
			parameter["in"] = "path"
		}
		if p.InPath || p.Required {
			parameter["required"] = true
		}
		if doc := m.docs[typeName(d.Request)+"."+p.Field.Name]; doc != "" {
			parameter["description"] = doc
		}
		out = append(out, parameter)
	}
	if o.response != nil && o.response.kind == kindList {
		for _, f := range m.definitions["ListQuery"].fields {
			out = append(out, reference("parameters", f.name))
		}
	}
	return out
}

func (m *model) parameterSchema(p api.Parameter) object {
	if p.Field.Type == reflect.TypeFor[api.Selector]() {
		return object{"type": "string"}
	}
	s := m.shapeOf(p.Field.Type, true)
	s.nullable = false
	schema := s.schema()
	switch {
	case p.Positive:
		schema["minimum"] = 1
	case s.kind == kindInteger:
		schema["minimum"] = 0
	case p.Name == "topic":
		schema["maxItems"] = api.MaxWatchTopics
	}
	return schema
}

func reference(section, name string) object {
	return object{"$ref": "#/components/" + section + "/" + name}
}

func (d *definition) schema() object {
	if d.values != nil {
		return described(object{"type": "string", "x-extensible-enum": d.values}, d.doc)
	}
	properties := object{}
	var required []string
	for _, f := range d.fields {
		properties[f.name] = described(f.shape.schema(), f.doc)
		if !f.optional {
			required = append(required, f.name)
		}
	}
	out := object{"type": "object", "properties": properties}
	if required != nil {
		out["required"] = required
	}
	return described(out, d.doc)
}

// described returns the schema with a description.
func described(schema object, doc string) object {
	if doc == "" {
		return schema
	}
	schema = extensible(schema)
	unit, _ := schema["description"].(string)
	schema["description"] = strings.TrimSpace(doc + "\n\n" + unit)
	return schema
}

// extensible returns a schema to which keys can be added. OpenAPI 3.0 ignores the siblings of $ref.
func extensible(schema object) object {
	if schema["$ref"] != nil {
		return object{"allOf": []object{schema}}
	}
	return schema
}

func (s *shape) schema() (out object) {
	switch s.kind {
	case kindAny:
		return object{"nullable": true}
	case kindBool:
		out = object{"type": "boolean"}
	case kindInteger:
		out = object{"type": "integer", "format": "int64"}
	case kindNumber:
		out = object{"type": "number"}
	case kindString:
		out = object{"type": "string"}
	case kindTime:
		out = object{"type": "string", "format": "date-time"}
	case kindDuration:
		out = object{"type": "integer", "format": "int64", "description": "The unit is nanoseconds."}
	case kindBytes:
		out = object{"type": "string", "format": "byte"}
	case kindArray:
		out = object{"type": "array", "items": s.elem.schema()}
	case kindMap:
		out = object{"type": "object", "additionalProperties": s.elem.schema()}
	case kindList:
		out = reference("schemas", s.elem.name+"List")
	case kindNamed:
		out = reference("schemas", s.name)
	}
	if s.nullable {
		out = extensible(out)
		out["nullable"] = true
	}
	return out
}
