package access

import (
	"bytes"
	"encoding/json"
	"reflect"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/redact"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// Limits of the strings in a request, in bytes.
const (
	maxField     = 4 << 10
	maxParameter = 64 << 10 // of a fence device or a service
)

// fieldLimits has the JSON names of the fields whose limit is not maxField.
var fieldLimits = map[string]int{"ca": maxParameter, "params": maxParameter, "value": maxParameter, "text": httpapi.MaxBody}

// publicFields has the JSON names of the string fields that the audit log shows. It masks all
// others, so that a new field cannot leak a secret.
var publicFields = setOf(`account accounts action add add_volumes address addresses after agent alias apart_from apiVersion as by
	code comment snapshot
	directory passphrase_file time_zone when
	selector undo_name
	min_severity tls user
	cluster confirm device executors file from give_up host initiators join key label labels lost mode name node nodes operator
	order plan plug prefer process reason recovery remove replace replaces request_id reservations resource role roles set since store
	target tenant to type volume volumes waiting with without
	location region repository
	access gateway groups guest interface network series service
	cert_file key_file
	hosts mount mount_options
	accept initiator
	holder id kind part path table uuid wwids
	serial wwid`)

func setOf(words string) map[string]bool {
	set := map[string]bool{}
	for w := range strings.FieldsSeq(words) {
		set[w] = true
	}
	return set
}

// maxAudited limits the request and the path in an audit entry, in bytes.
const maxAudited = 1024

// document is a request's JSON in canonical form: it has only known fields, under their own names.
type document struct{ tree any }

// parseDocument reads the body of a request for a route. It returns the empty document for a body
// that is not the route's document, which the handler then refuses with a better message.
func parseDocument(route api.Route, body []byte) (d document) {
	if route.In == nil {
		return d
	}
	typed := reflect.New(reflect.TypeOf(route.In)).Interface()
	if json.NewDecoder(bytes.NewReader(body)).Decode(typed) != nil {
		return d
	}
	canonical, err := json.Marshal(typed)
	if err != nil {
		return d
	}
	dec := json.NewDecoder(bytes.NewReader(canonical))
	dec.UseNumber()
	if dec.Decode(&d.tree) != nil {
		return document{}
	}
	return d
}

// userKeyed has the JSON names of the maps whose keys the user chooses.
var userKeyed = setOf("params labels set accounts")

// rewrite replaces every string in v with the result of f. The argument field is the JSON name of
// the field that holds the string. For a map with keys of the user, it is the name of the map, and
// f also sees the keys, under the field name "key".
func rewrite(v any, field string, f func(field, text string) string) any {
	switch x := v.(type) {
	case string:
		return f(field, x)
	case []any:
		out := make([]any, len(x))
		for i, item := range x {
			if _, object := item.(map[string]any); object {
				out[i] = rewrite(item, "", f)
			} else {
				out[i] = rewrite(item, field, f)
			}
		}
		return out
	case map[string]any:
		out := make(map[string]any, len(x))
		for key, item := range x {
			if userKeyed[field] {
				out[f("key", key)] = rewrite(item, field, f)
			} else if item != nil && item != "" {
				out[key] = rewrite(item, key, f)
			}
		}
		return out
	}
	return v
}

// checkLengths returns an error if a string in the document is longer than its limit.
func (d document) checkLengths() (err error) {
	rewrite(d.tree, "", func(field, text string) string {
		limit, special := fieldLimits[field]
		if !special {
			limit = maxField
		}
		if len(text) > limit && err == nil {
			err = api.Errorf(api.CodeUsage, "", "the field %s is too long: it has %d bytes, and the limit is %d",
				field, len(text), limit).WithReason(api.ReasonTooLarge)
		}
		return text
	})
	return err
}

// redacted returns the document as JSON without its secrets.
func (d document) redacted() string {
	if d.tree == nil {
		return ""
	}
	b, err := json.Marshal(rewrite(d.tree, "", func(field, text string) string {
		switch {
		case !publicFields[field]:
			return redact.Mask
		case field == "address" || field == "store" || field == "location":
			return withoutCredentials(text)
		}
		return redact.Text(text)
	}))
	if err != nil || string(b) == "{}" {
		return ""
	}
	return auditText(string(b))
}

// withoutCredentials masks the parts of an address or URL that can hold a secret: what precedes an
// at sign, and the query.
func withoutCredentials(text string) string {
	if at := strings.LastIndexByte(text, '@'); at >= 0 {
		scheme, _, isURL := strings.Cut(text[:at], "://")
		if text = redact.Mask + text[at:]; isURL {
			text = scheme + "://" + text
		}
	}
	if before, _, ok := strings.Cut(text, "?"); ok {
		return before + "?" + redact.Mask
	}
	if strings.HasPrefix(text, "bh1-") { // a join token in the place of an address
		return redact.Mask
	}
	return text
}

// joinToken matches the text of a pki.Token. Its group is the part that is not secret.
var joinToken = regexp.MustCompile(`(?i)(bh1-[a-z2-7]{8}-)[a-z2-7]{16,}[a-z2-7-]*`)

// auditText returns a path or a document as the audit log stores it: within maxAudited, and without
// a join token that the caller has given in the wrong place, for example as the ID of a token.
func auditText(text string) string {
	text = joinToken.ReplaceAllString(text, "${1}"+redact.Mask)
	if len(text) <= maxAudited {
		return strings.ToValidUTF8(text, "")
	}
	return strings.ToValidUTF8(text[:maxAudited], "") + "…"
}

// field returns the value of a field at the top of the document, or nil.
func (d document) field(name string) any {
	object, _ := d.tree.(map[string]any)
	return object[name]
}
