package layers

import (
	"go/ast"
	"go/token"
	"regexp"
	"strings"
)

// mayNamePaths matches the files that are not clients of the API.
var mayNamePaths = regexp.MustCompile(notProduct + `|^api/[a-z_]+\.go$|^(` + strings.Join([]string{
	`fence/arbiter/service`,    // the arbiter has its own protocol
	`node/control/daemon`,      // it responds to every path while the node is not a member
	`node/feature/users/login`, // it audits the logins of the web worker, which are not routes of the API
	`node/feature/watch/topic`, // it parses the paths that clients watch
	`webui/(handler|proxy)`,    // they serve and forward the requests of browsers
}, "|") + `)\.go$`).MatchString

// takesPath matches the names in package api that are paths or send a request to a path.
var takesPath = regexp.MustCompile(`^(Path[A-Z]\w*|SnapshotPath|Get|Post|Delete)$`)

// namesPath reports whether n spells a path of the API or uses one. The path of a route between nodes may
// be spelled for its declaration.
func namesPath(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BasicLit:
		return n.Kind == token.STRING && strings.Contains(n.Value, "/v1/") && !strings.HasPrefix(n.Value, `"/v1/cluster/`)
	case *ast.SelectorExpr:
		pkg, ok := n.X.(*ast.Ident)
		return ok && pkg.Name == "api" && takesPath.MatchString(n.Sel.Name)
	}
	return false
}
