package compat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// TestChanges checks which changes to a JSON document the comparison detects.
func TestChanges(t *testing.T) {
	const released = "package p\n" +
		"type Doc struct {\n" +
		"	Name string `json:\"name\"`\n" +
		"	Size int64 `json:\"size,omitempty\"`\n" +
		"	Parts []part `json:\"parts\"`\n" +
		"}\n" +
		"type part struct { ID int `json:\"id\"` }\n"
	load := func(dir, source string) surface {
		fset := token.NewFileSet()
		f, err := parser.ParseFile(fset, "p.go", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		s := surface{}
		if err := s.addFiles(module+dir, fset, []*ast.File{f}, nil); err != nil {
			t.Fatal(err)
		}
		return s
	}
	for _, c := range []struct {
		what, dir string
		replace   []string
		breaks    bool
	}{
		{"a new field", "api", []string{"\tName", "\tNew bool `json:\"new\"`\n\tName"}, false},
		{"a renamed Go field", "api", []string{"Name", "Title"}, false},
		{"a field that is no longer omitted", "api", []string{",omitempty", ""}, false},
		{"a renamed type under cli/", "cli/verbs", []string{"Doc", "document"}, false},
		{"a removed field", "api", []string{"\tName", "\t// Name"}, true},
		{"a hidden field", "api", []string{`"name"`, `"-"`}, true},
		{"a changed tag", "api", []string{`"name"`, `"title"`}, true},
		{"a changed tag in a nested type", "api", []string{`"id"`, `"number"`}, true},
		{"a changed type", "api", []string{"int64", "string"}, true},
		{"a number that is now quoted", "api", []string{",omitempty", ",omitempty,string"}, true},
		{"a field that may now be omitted", "api", []string{`"name"`, `"name,omitempty"`}, true},
		{"a list that is now one object", "api", []string{"[]part", "part"}, true},
		{"a changed tag under cli/", "cli/verbs", []string{`"name"`, `"title"`}, true},
		{"a changed tag in a renamed type", "cli/verbs", []string{"Doc", "document", `"name"`, `"title"`}, true},
	} {
		gone := missing(load(c.dir, released), load(c.dir, strings.NewReplacer(c.replace...).Replace(released)))
		if (len(gone) > 0) != c.breaks {
			t.Errorf("%s: missing %q, want a failure: %v", c.what, gone, c.breaks)
		}
	}
}

func TestRenameThatALaterReleaseRecorded(t *testing.T) {
	const old, renamed, added = "json cli/x.Old .a string", "json cli/x.New .a string", "json cli/x.New .b string"
	records := [][]string{{old}, {renamed, added}}
	for _, c := range []struct {
		now  surface
		want []string
	}{
		{surface{renamed: true, added: true}, nil},
		{surface{renamed: true}, []string{added}},
		{surface{added: true}, []string{old, renamed}},
	} {
		if got := missingFromRecords(records, c.now); !slices.Equal(got, c.want) {
			t.Errorf("with %v, the missing lines are %q, want %q", c.now, got, c.want)
		}
	}
}
