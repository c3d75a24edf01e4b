package api

import _ "embed" // for the OpenAPI document

// PathOpenAPI is the path of the OpenAPI document.
const PathOpenAPI = "/v1/openapi.json"

// RouteOpenAPI returns the OpenAPI document.
var RouteOpenAPI = declare[None, RawBody]("GET", PathOpenAPI, ForReaders, view,
	"returns the OpenAPI document of the receiving node's version")

//go:embed openapi.json
var openAPI string

// OpenAPI returns the OpenAPI 3.0 document of Routes, as JSON. `go test ./test/apigen -update`
// generates it.
func OpenAPI() string { return openAPI }
