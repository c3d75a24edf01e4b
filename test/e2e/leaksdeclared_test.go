package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"reflect"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// This file has the parts of TestNoSecretLeaks that follow declarations, so that they cover the
// configuration keys, request fields and routes that are added later.

// shellArguments is the file in which the commands of the configuration record the arguments of their shell.
const shellArguments = "shell-arguments"

// plantInConfiguration gives the nodes a key command with a secret. cli/supportbundle checks that the key
// command and the heuristics are the only keys that are not public.
func (s *leakSearch) plantInConfiguration() {
	command := fmt.Sprintf(": %s; cat /proc/$$/cmdline >>%s; echo %s", s.plant("key command"),
		filepath.Join(s.c.Dir, shellArguments), strings.Repeat("c", 64))
	for _, n := range s.c.Nodes {
		n.WriteConfig(fmt.Sprintf("[storage]\nkey_command = %q # %s\n", command, s.plant("comment on "+n.Name)))
	}
}

// writeBundles writes a support bundle with the node's configuration, and one with the secrets that a
// running node cannot have.
func (s *leakSearch) writeBundles() {
	s.accepted("support-bundle %s --config %s", filepath.Join(s.c.Dir, "bundle.tar.gz"), s.node.ConfigPath)
	invalid := fmt.Sprintf("[storage]\nkey_comand = %q\n[sbd]\ndevices = ['iscsi://u%%%s@h/iqn.a/0']\n"+
		"[[qdisk.heuristic]]\nprogram = 'mysqladmin ping -p%s'\n", s.plant("mistyped key"), s.plant("SBD URL"), s.plant("heuristic"))
	s.accepted("support-bundle %s --config %s", filepath.Join(s.c.Dir, "invalid.tar.gz"), writeTemp(s.t, invalid))
}

// plantInEveryRequest sends each request with a value in every string that the request does not declare
// as public. One request has only these strings, and one also names an object.
func (s *leakSearch) plantInEveryRequest() {
	for _, route := range api.Routes {
		for _, name := range []string{"", "planted"} {
			if route.In == nil {
				continue
			}
			doc, _ := s.planted(reflect.TypeOf(route.In), "", fmt.Sprintf("%s %q", route.Pattern(), name)).(map[string]any)
			if doc == nil {
				continue
			}
			if _, named := reflect.TypeOf(route.In).FieldByName("Name"); named && name != "" {
				doc["name"] = name
			}
			body, _ := json.Marshal(doc) // it has only strings
			s.request(s.node, route.Method, wildcard.ReplaceAllString(route.Path, "x"), body)
		}
	}
}

// planted returns the JSON form of a type with a new value in each string that has no audit tag, or nil if
// there is no such string.
func (s *leakSearch) planted(t reflect.Type, tag reflect.StructTag, input string) any {
	switch t.Kind() {
	case reflect.Pointer:
		return s.planted(t.Elem(), tag, input)
	case reflect.String:
		if _, public := tag.Lookup("audit"); !public && t.PkgPath() == "" {
			return s.plant(input)
		}
	case reflect.Slice:
		if item := s.planted(t.Elem(), tag, input); item != nil && t.Elem().Kind() != reflect.String { // lists have names
			return []any{item}
		}
	case reflect.Map:
		if item := s.planted(t.Elem(), tag, input); item != nil {
			return map[string]any{"password": item}
		}
	case reflect.Struct:
		doc := map[string]any{}
		for _, f := range reflect.VisibleFields(t) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name == "" || name == "-" || strings.Count(input, " "+name) > 0 { // a type may contain itself
				continue
			}
			if value := s.planted(f.Type, f.Tag, input+" "+name); value != nil {
				doc[name] = value
			}
		}
		if len(doc) > 0 {
			return doc
		}
	}
	return nil
}

// searchAsLowerRoles reads every route as a viewer and as an operator, also with the parameter that
// selects secrets.
func (s *leakSearch) searchAsLowerRoles() {
	for _, role := range []string{"viewer", "operator"} {
		dir := filepath.Join(s.t.TempDir(), role)
		s.accepted("user create %s %s --role %[1]s", role, dir)
		client := dialUser(s.t, dir, s.node)
		answers := 0
		for _, route := range api.Routes {
			if route.Method != http.MethodGet || route.Path == api.PathWatch { // searchStream covers the shared stream
				continue
			}
			query := map[string]string{api.PathEvents: "?follow=0", api.PathAudit: "?limit=1000",
				api.PathClusterConf: "?secrets=1"}[route.Path]
			for path := range s.pathsOf(route) {
				answer, err := api.Get[api.RawBody](s.t.Context(), client, path+query)
				s.check(path+" as "+role, fmt.Appendf(answer, "%+v", err))
				if err == nil {
					answers++
				}
			}
		}
		if answers < 50 {
			s.t.Errorf("the %s has received only %d answers", role, answers)
		}
	}
}
