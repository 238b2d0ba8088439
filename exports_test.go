package overweave

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file checks that the public API is the whole API: users can name every type in it, and the parts
// pass nothing to each other behind it.

func TestExportsNameNoInternalType(t *testing.T) {
	require.Equal(t, []string{
		"fastdp/hostnet.Host",          // a conversion of the engine's type, which only code below fastdp can undo
		"mesh/vswitch.Forwarder.Hooks", // for our own kernel datapath
	}, readSurface(t).namingInternal)
}

// TestNoHiddenFields permits only the hidden fields with which our tests replace the kernel.
func TestNoHiddenFields(t *testing.T) {
	require.Equal(t, []string{
		"fastdp.Config.kernelField",
		"fastdp/hostnet/hostnettest.Machine.machineField",
		"fastdp/node.Config.machineField",
		"odp/odptest.Kernel.tapField",
	}, readSurface(t).hiddenFields())
}

// A surface holds what the public packages show of other packages. All names are qualified.
type surface struct {
	namingInternal []string          // exported declarations that name a type of an internal package
	aliases        map[string]bool   // unexported names for the types of other packages
	embedded       map[string]string // the type of each embedded field of an exported struct
}

func readSurface(t *testing.T) surface {
	s := surface{aliases: map[string]bool{}, embedded: map[string]string{}}
	for file, pkg := range sourceFiles(t) {
		if isInternal(pkg) || !matches(public+" "+daemon, pkg) {
			continue
		}

		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		s.addFile(pkg, f)
	}

	slices.Sort(s.namingInternal)
	s.namingInternal = slices.Compact(s.namingInternal)
	return s
}

// hiddenFields returns the fields that embed a type of another package under an unexported name. That
// package can reach such a field through a promoted method, whereas a user cannot.
func (s surface) hiddenFields() (fields []string) {
	for field, typ := range s.embedded {
		if s.aliases[typ] {
			fields = append(fields, field)
		}
	}

	slices.Sort(fields)
	return fields
}

func (s *surface) addFile(pkg string, f *ast.File) {
	internal := internalImports(f)
	check := func(name string, typ ast.Node) {
		if mentions(typ, internal) {
			s.namingInternal = append(s.namingInternal, pkg+"."+name)
		}
	}

	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.File, *ast.GenDecl:
			return true

		case *ast.FuncDecl:
			name := n.Name.Name
			if n.Recv != nil {
				name = localName(n.Recv.List[0].Type) + "." + name
			}
			if n.Name.IsExported() && token.IsExported(name) {
				check(name, n.Type)
			}

		case *ast.TypeSpec:
			s.addType(pkg, n)
			if n.Name.IsExported() {
				check(n.Name.Name, n.Type)
			}

		case *ast.ValueSpec:
			if n.Names[0].IsExported() && n.Type != nil {
				check(n.Names[0].Name, n.Type)
			}
		}
		return false
	})
}

// addType records the aliases and embedded fields that hiddenFields needs.
func (s *surface) addType(pkg string, spec *ast.TypeSpec) {
	name := pkg + "." + spec.Name.Name
	if !spec.Name.IsExported() {
		s.aliases[name] = spec.Assign.IsValid() && localName(spec.Type) == ""
		return
	}

	if st, ok := spec.Type.(*ast.StructType); ok {
		for _, field := range st.Fields.List {
			if typ := localName(field.Type); field.Names == nil {
				s.embedded[name+"."+typ] = pkg + "." + typ
			}
		}
	}
}

// internalImports returns the names under which a file imports internal packages.
func internalImports(f *ast.File) (names []string) {
	for _, spec := range f.Imports {
		imported := importPath(spec)
		if !isInternal(imported) {
			continue
		}

		if spec.Name != nil {
			names = append(names, spec.Name.Name)
		} else {
			names = append(names, path.Base(imported))
		}
	}
	return names
}

// mentions reports whether a type names one of the packages, outside its unexported fields and methods.
func mentions(typ ast.Node, packages []string) (found bool) {
	ast.Inspect(typ, func(n ast.Node) bool {
		var members *ast.FieldList
		switch n := n.(type) {
		case *ast.SelectorExpr:
			found = found || slices.Contains(packages, localName(n.X))
			return false
		case *ast.StructType:
			members = n.Fields
		case *ast.InterfaceType:
			members = n.Methods
		default:
			return true
		}

		for _, member := range members.List {
			if member.Names == nil || slices.ContainsFunc(member.Names, (*ast.Ident).IsExported) {
				found = found || mentions(member.Type, packages)
			}
		}
		return false
	})
	return found
}

// localName returns the name of a type without its pointer and type arguments. It returns "" unless the
// type is declared in the same package.
func localName(typ ast.Expr) string {
	switch typ := typ.(type) {
	case *ast.Ident:
		return typ.Name
	case *ast.StarExpr:
		return localName(typ.X)
	case *ast.IndexExpr:
		return localName(typ.X)
	case *ast.IndexListExpr:
		return localName(typ.X)
	}
	return ""
}
