package api

import _ "embed" // for the OpenAPI document

// PathOpenAPI is the path of the OpenAPI document.
const PathOpenAPI = "/v1/openapi.json"

func init() {
	serve(Route{"GET", PathOpenAPI, ForReaders, nil, nil, "returns the OpenAPI document of the receiving node's version"})
}

//go:embed openapi.json
var openAPI string

// OpenAPI returns the OpenAPI 3.0 document of Routes, as JSON. `go test ./test/apigen -update`
// generates it.
func OpenAPI() string { return openAPI }
