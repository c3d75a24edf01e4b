package access

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// These constants limit the parts of an audit entry, in bytes.
const (
	maxAuditedPath    = 1024
	maxAuditedRequest = 2048
	maxAuditedName    = 256 // the longest name of an object is that of a CHAP account
)

// ellipsis marks where a text or a list was shortened.
const ellipsis = "…"

// objectFields are the fields of requests that name the object of the request.
var objectFields = []string{"account", "host", "name", "node", "repository", "snapshot", "target", "volume", "volumes"}

// abridgment limits the values of a document.
type abridgment struct {
	text, items int // bytes of a string, and items of a list or a map
	objects     int // items of a list in one of objectFields
}

// abridgments are tried in this order until a document fits. The names of the objects go last.
var abridgments = []abridgment{{maxAuditedRequest, maxAuditedRequest, maxAuditedRequest},
	{256, 32, 32}, {64, 8, 32}, {16, 1, 32}, {16, 1, 8}, {0, 0, 8}, {0, 0, 1}}

// redacted returns the document as JSON without its secrets. It masks every string that its field
// does not declare as public, so that a new field cannot leak a secret. If the result is too long, it
// shortens the single values, so that no field can push another out of the entry.
func (d document) redacted() (text string) {
	if d.tree == nil {
		return ""
	}
	t := reflect.TypeOf(d.body)
	public := rewrite(d.tree, t, field{}, func(in field, text string) string {
		switch in.tag.Get("audit") {
		case "show":
			return withoutJoinTokens(redact.Text(text))
		case "address":
			return withoutJoinTokens(redact.Address(text))
		}
		return redact.Mask
	})
	for _, a := range abridgments {
		b, err := json.Marshal(a.apply(public, t, false))
		if err != nil || string(b) == "{}" {
			return ""
		}
		text = string(b)
		if len(text) <= maxAuditedRequest {
			break
		}
	}
	return cutOff(text, maxAuditedRequest)
}

// apply returns a copy of v within the limits. The value v is the JSON form of the type t, and isObject
// is set if it belongs to one of objectFields.
func (a abridgment) apply(v any, t reflect.Type, isObject bool) any {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	text, items := a.text, a.items
	if isObject {
		text, items = max(text, maxAuditedName), a.objects
	}
	switch x := v.(type) {
	case string:
		return shorten(x, text)
	case []any:
		out := []any{}
		for _, item := range x[:min(len(x), items)] {
			out = append(out, a.apply(item, t, isObject))
		}
		if len(x) > items {
			out = append(out, fmt.Sprint(ellipsis, len(x)-items, " more"))
		}
		return out
	case map[string]any:
		out := map[string]any{}
		for i, key := range slices.Sorted(maps.Keys(x)) {
			if t.Kind() != reflect.Map {
				_, inner := fieldOf(t, key)
				out[key] = a.apply(x[key], inner, slices.Contains(objectFields, key))
			} else if i < items {
				out[shorten(key, text)] = a.apply(x[key], t.Elem(), false)
			} else {
				out[ellipsis] = fmt.Sprint(len(x)-items, " more")
			}
		}
		return out
	}
	return v
}

// shorten returns the beginning of text that takes about limit bytes in JSON, whose escapes are longer
// than the characters.
func shorten(text string, limit int) string {
	size := 0
	for i, r := range text {
		size += len(string(r))
		if r < ' ' || strings.ContainsRune("\"\\<>&\u2028\u2029", r) {
			size += len(`\u0000`) - 1
		}
		if size > max(limit, len(redact.Mask)) {
			return text[:i] + ellipsis
		}
	}
	return text
}

// auditedPath returns the path and the query of a request as the audit log stores them. If they are too
// long, it leaves out the parameters that the route ignores.
func auditedPath(u *url.URL, route *api.Declaration) string {
	text := u.RequestURI()
	if len(text) > maxAuditedPath {
		query := u.Query()
		maps.DeleteFunc(query, func(name string, _ []string) bool { return !slices.Contains(httpapi.QueryNames(route), name) })
		text = u.EscapedPath() + "?" + query.Encode() + ellipsis
	}
	return cutOff(withoutJoinTokens(text), maxAuditedPath)
}

// cutOff returns valid UTF-8 of at most limit bytes.
func cutOff(text string, limit int) string {
	if len(text) <= limit {
		return strings.ToValidUTF8(text, "")
	}
	return strings.ToValidUTF8(text[:limit-len(ellipsis)], "") + ellipsis
}

// joinToken matches the text of a pki.Token. Its group is the part that is not secret.
var joinToken = regexp.MustCompile(`(?i)(bh1-[a-z2-7]{8}-)[a-z2-7]{16,}[a-z2-7-]*`)

// withoutJoinTokens masks a join token that the caller has given in the wrong place, for example as the
// ID of a token.
func withoutJoinTokens(text string) string {
	return joinToken.ReplaceAllString(text, "${1}"+redact.Mask)
}
