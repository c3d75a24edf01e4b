package compat

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/blockhouse-san/blockhouse/"

var (
	// unsupported matches the packages whose Go names may change.
	unsupported = regexp.MustCompile(`^(node|cli|cmd|test)(/|$)|(^|/)internal(/|$)`)
	metricName  = regexp.MustCompile(`"(blockhouse_\w+)"`)
)

func goCommand(t *testing.T, dir string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %v: %v\n%s", args, err, &stderr)
	}
	return out
}

// addSource adds what the source code of the binaries in root declares: JSON fields, document
// kinds, routes, configuration keys and metric names. The flags are for the go command.
func (s surface) addSource(t *testing.T, root string, flags ...string) {
	t.Helper()
	type listed struct {
		ImportPath, Dir, Export string
		GoFiles                 []string
	}
	var packages []listed
	exports := map[string]string{}
	// No binary imports the deprecated forwarding packages under service/, but a release recorded
	// their documents, which are now aliases of the types in the renamed packages.
	roots := []string{"./cmd/...", "./service/..."}
	out := goCommand(t, root, slices.Concat([]string{"list", "-deps", "-export", "-json=ImportPath,Dir,Export,GoFiles"},
		flags, roots)...)
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var p listed
		if err := d.Decode(&p); err != nil {
			t.Fatal(err)
		}
		exports[p.ImportPath] = p.Export
		if strings.HasPrefix(p.ImportPath, module) {
			packages = append(packages, p)
		}
	}

	fset := token.NewFileSet()
	compiled := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	for _, p := range packages {
		dir := strings.TrimPrefix(p.ImportPath, module)
		// Compiled packages lack function bodies and unexported types, which matter in these.
		fromSource := dir == "api" || strings.HasPrefix(dir+"/", "cli/")
		var files []*ast.File
		for _, name := range p.GoFiles {
			text, err := os.ReadFile(filepath.Join(p.Dir, name))
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range metricName.FindAllSubmatch(text, -1) {
				if !bytes.HasSuffix(m[1], []byte("_sink")) { // the name of a collector, which no scrape shows
					s.add("metric", string(m[1]))
				}
			}
			if fromSource {
				f, err := parser.ParseFile(fset, name, text, parser.SkipObjectResolution)
				if err != nil {
					t.Fatal(err)
				}
				files = append(files, f)
			}
		}
		var err error
		if fromSource {
			err = s.addFiles(p.ImportPath, fset, files, compiled)
		} else if !unsupported.MatchString(dir) {
			var pkg *types.Package
			if pkg, err = compiled.Import(p.ImportPath); err == nil {
				s.addExported(pkg)
			}
		}
		if err != nil {
			t.Fatalf("load %s: %v", dir, err)
		}
	}
}

// addExported adds the JSON fields of the exported types of a supported package.
func (s surface) addExported(pkg *types.Package) {
	dir := strings.TrimPrefix(pkg.Path(), module)
	for _, name := range pkg.Scope().Names() {
		if obj, ok := pkg.Scope().Lookup(name).(*types.TypeName); ok && obj.Exported() {
			s.addDocument(dir+"."+name, types.Unalias(obj.Type()))
			if dir == "config" && name == "Config" {
				s.addFields("key", "", "toml", obj.Type(), nil)
			}
		}
	}
}

// addFiles type-checks a package, and adds its JSON documents and routes.
func (s surface) addFiles(path string, fset *token.FileSet, files []*ast.File, imports types.Importer) error {
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
	pkg, err := (&types.Config{Importer: imports}).Check(path, fset, files, info)
	if err != nil {
		return err
	}
	dir := strings.TrimPrefix(path, module)
	supported := !unsupported.MatchString(dir)
	if supported {
		s.addExported(pkg)
	}
	for _, f := range files {
		owner := dir // the declaration that contains the current node
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				owner = dir + "." + n.Name.Name + "()"
			case *ast.TypeSpec:
				if !supported {
					s.addDocument(dir+"."+n.Name.Name, info.TypeOf(n.Type))
				}
				return false
			case *ast.StructType:
				if !supported {
					s.addDocument(owner, info.TypeOf(n))
				}
				return false
			case *ast.CompositeLit:
				s.addLiteral(owner, n, info)
			case *ast.KeyValueExpr:
				if key, ok := n.Key.(*ast.Ident); ok && strings.EqualFold(key.Name, "kind") {
					s.addKind(stringValue(info, n.Value))
				}
			case *ast.CallExpr:
				s.addDeclaration(n, info)
				if f, ok := info.TypeOf(n.Fun).(*types.Signature); ok {
					for i := range min(f.Params().Len(), len(n.Args)) {
						if f.Params().At(i).Name() == "kind" {
							s.addKind(stringValue(info, n.Args[i]))
						}
					}
				}
			}
			return true
		})
	}
	return nil
}

// addKind adds the value of a document's "kind" field. Those values start with a capital letter.
func (s surface) addKind(kind string) {
	if token.IsIdentifier(kind) && token.IsExported(kind) {
		s.add("kind", kind)
	}
}

// addLiteral adds a row of the route table, or the keys of a document that is written as a map.
func (s surface) addLiteral(owner string, lit *ast.CompositeLit, info *types.Info) {
	typ := info.TypeOf(lit)
	switch typ.String() {
	case "map[string]any":
		for _, e := range lit.Elts {
			if kv, ok := e.(*ast.KeyValueExpr); ok && stringValue(info, kv.Key) != "" {
				s.addValue("json "+owner, "."+stringValue(info, kv.Key), "json", info.TypeOf(kv.Value), false, nil)
			}
		}
	case module + "api.Route":
		fields := map[string]ast.Expr{}
		for i, e := range lit.Elts {
			if kv, ok := e.(*ast.KeyValueExpr); ok {
				fields[types.ExprString(kv.Key)] = kv.Value
			} else if st, ok := typ.Underlying().(*types.Struct); ok {
				fields[st.Field(i).Name()] = e
			}
		}
		if path := stringValue(info, fields["Path"]); path != "" {
			s.addRoute(stringValue(info, fields["Method"]), path, info.TypeOf(fields["In"]), info.TypeOf(fields["Out"]))
		}
	}
}

// addDeclaration adds the route that a call of api.declare declares. Releases up to 0.3.0 have a
// table of literals instead.
func (s surface) addDeclaration(call *ast.CallExpr, info *types.Info) {
	generic, ok := call.Fun.(*ast.IndexListExpr)
	if !ok || types.ExprString(generic.X) != "declare" {
		return
	}
	request := info.TypeOf(generic.Indices[0])
	if st, ok := request.Underlying().(*types.Struct); ok {
		var body types.Type
		hasParameters := false
		for i := range st.NumFields() {
			tag := reflect.StructTag(st.Tag(i))
			hasParameters = hasParameters || tag.Get("path")+tag.Get("query") != ""
			if st.Field(i).Name() == "Body" {
				body = st.Field(i).Type()
			}
		}
		if hasParameters {
			request = body
		}
	}
	s.addRoute(stringValue(info, call.Args[0]), stringValue(info, call.Args[1]), request, info.TypeOf(generic.Indices[1]))
}

// addRoute adds a route with the types of its bodies, which are nil or placeholders if there is none.
func (s surface) addRoute(method, path string, request, response types.Type) {
	// The name of a path parameter is invisible to clients.
	route := "route " + method + " " + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, "{}")
	s.add(route)
	for role, typ := range map[string]types.Type{"request": request, "response": response} {
		if typ == nil {
			continue
		}
		name := strings.ReplaceAll(typ.String(), module, "")
		if !slices.Contains([]string{"untyped nil", "api.None", "api.Empty", "api.RawBody"}, name) {
			s.add(route, role, name)
		}
	}
}

// stringValue returns the value of a constant string expression, or "" for any other expression.
func stringValue(info *types.Info, e ast.Expr) string {
	if v := info.Types[e].Value; v != nil && v.Kind() == constant.String {
		return constant.StringVal(v)
	}
	return ""
}

// addDocument adds the fields of typ if it is a struct that is meant to be encoded as JSON.
func (s surface) addDocument(name string, typ types.Type) {
	if hasJSONTags(typ) {
		s.addFields("json "+name, "", "json", typ, []types.Type{typ})
	}
}

func hasJSONTags(typ types.Type) bool {
	if st, ok := typ.Underlying().(*types.Struct); ok {
		for i := range st.NumFields() {
			if reflect.StructTag(st.Tag(i)).Get("json") != "" {
				return true
			}
		}
	}
	return false
}

// addFields adds the fields of a struct as the encoder for the given tag names them. The
// argument open lists the enclosing types, which ends the descent into a recursive type.
func (s surface) addFields(prefix, path, tag string, typ types.Type, open []types.Type) {
	if p, ok := typ.Underlying().(*types.Pointer); ok {
		typ = p.Elem()
	}
	st, ok := typ.Underlying().(*types.Struct)
	if !ok {
		return
	}
	for i := range st.NumFields() {
		f := st.Field(i)
		name, rest, _ := strings.Cut(reflect.StructTag(st.Tag(i)).Get(tag), ",")
		options := strings.Split(rest, ",")
		switch {
		case f.Embedded() && name == "":
			s.addFields(prefix, path, tag, f.Type(), open)
		case f.Exported() && name != "-":
			value := f.Type()
			if slices.Contains(options, "string") {
				value = types.Typ[types.String]
			}
			optional := tag == "json" && (slices.Contains(options, "omitempty") || slices.Contains(options, "omitzero"))
			s.addValue(prefix, path+"."+cmp.Or(name, f.Name()), tag, value, optional, open)
		}
	}
}

// addValue adds the encoded type of one value, and everything that the value contains. A field
// that may be omitted can become a field that is always present, but not the reverse.
func (s surface) addValue(prefix, path, tag string, typ types.Type, optional bool, open []types.Type) {
	add := func(kind string) {
		if optional {
			s.add(prefix, path, kind, "optional")
		} else {
			s.add(prefix, path, kind)
			s.imply(prefix, path, kind, "optional")
		}
	}
	typ = types.Unalias(typ)
	methods := types.NewMethodSet(types.NewPointer(typ))
	if methods.Lookup(nil, "MarshalText") != nil {
		add("string")
		return
	}
	if methods.Lookup(nil, "MarshalJSON") != nil {
		// The records of the releases name json.RawMessage, which is an alias of jsontext.Value.
		add("custom:" + strings.Replace(strings.TrimPrefix(typ.String(), module), "json/jsontext.Value", "json.RawMessage", 1))
		return
	}
	switch u := typ.Underlying().(type) {
	case *types.Pointer:
		s.addValue(prefix, path, tag, u.Elem(), optional, open)
	case *types.Basic:
		switch {
		case u.Info()&types.IsString != 0:
			add("string")
		case u.Info()&types.IsBoolean != 0:
			add("boolean")
		case u.Info()&types.IsInteger != 0:
			add("integer")
		default:
			add("number")
		}
	case *types.Slice:
		if types.Identical(u.Elem().Underlying(), types.Typ[types.Byte]) {
			add("base64")
			return
		}
		add("array")
		s.addValue(prefix, path+"[]", tag, u.Elem(), false, open)
	case *types.Array:
		add("array")
		s.addValue(prefix, path+"[]", tag, u.Elem(), false, open)
	case *types.Map:
		add("object")
		s.addValue(prefix, path+".*", tag, u.Elem(), false, open)
	case *types.Struct:
		add("object")
		// A document of a supported package has lines of its own, and tools/api/check keeps
		// the field's type from changing. Under cli/ nothing does, so the fields are repeated.
		named, ok := typ.(*types.Named)
		recordedElsewhere := ok && named.Obj().Exported() && hasJSONTags(typ) && !strings.HasPrefix(prefix, "json cli") &&
			strings.HasPrefix(typ.String(), module) &&
			!unsupported.MatchString(strings.TrimPrefix(named.Obj().Pkg().Path(), module))
		if (tag != "json" || !recordedElsewhere) && !slices.Contains(open, typ) {
			s.addFields(prefix, path, tag, typ, append(slices.Clone(open), typ))
		}
	default:
		add("any")
	}
}
