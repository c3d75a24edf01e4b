// Package apigen generates api/openapi.json and webui/app/*.gen.ts from api.Routes, and from the
// types and comments of package api. Its test checks that these files are current, and rewrites them
// with this command:
//
//	go test ./test/apigen -update
package apigen
