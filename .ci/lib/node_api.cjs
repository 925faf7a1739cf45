// Fails if the Node package has lost an export, member, parameter or type, or requires a new argument or option.
// Usage: node node_api.cjs RELEASED CURRENT, which are the two folders `bindings/node`. CURRENT provides TypeScript.

const { resolve } = require('node:path');

const [released, current] = process.argv.slice(2).map((folder) => resolve(folder));
const ts = require(`${current}/node_modules/typescript`);

const [before, after] = [released, current].map((folder) => new Set(packageFacts(folder)));
const isRequirement = (fact) => fact.includes(' requires ');
const lost = [...before].filter((fact) => !after.has(fact) && !isRequirement(fact));
const required = [...after].filter((fact) => !before.has(fact) && isRequirement(fact) && before.has(`${fact.split(' ')[0]} exists`));
for (const fact of lost) console.log(`no longer true: ${fact}`);
for (const fact of required) console.log(`new: ${fact}`);
console.log(`Node: ${lost.length + required.length} breaking changes in ${before.size} facts`);
process.exitCode = lost.length + required.length > 0 ? 1 : 0;

function* packageFacts(folder) {
  const entry = (name) => `${folder}/src/${name}.ts`;
  const options = { strict: true, target: ts.ScriptTarget.ES2025, lib: ['lib.es2025.d.ts'], module: ts.ModuleKind.NodeNext };
  const modules = ['index', 'testing'];
  const program = ts.createProgram(modules.map(entry), { ...options, types: ['node'], typeRoots: [`${current}/node_modules/@types`] });
  const checker = program.getTypeChecker();
  const isPublic = (node) => node?.getSourceFile().fileName.startsWith(`${folder}/src/`)
    && !(node.name && ts.isPrivateIdentifier(node.name))
    && !ts.getJSDocTags(node).some((tag) => tag.tagName.text === 'internal');

  /** A union may gain members, and an object type properties. Named types are described where they are exported. */
  function* typeFacts(name, union, isDeclaration = false) {
    yield `${name} exists`;
    for (const type of union.isUnion() ? union.types : [union]) {
      const isAnonymous = type.objectFlags & ts.ObjectFlags.Mapped || (type.objectFlags & ts.ObjectFlags.Anonymous && !type.aliasSymbol);
      if (isAnonymous || (isDeclaration && type.flags & (ts.TypeFlags.Object | ts.TypeFlags.Intersection))) yield* objectFacts(name, type);
      else yield `${name} may be ${checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation)}`;
    }
  }

  function* objectFacts(name, type) {
    for (const member of type.getProperties().filter((it) => isPublic(it.declarations?.[0]))) {
      const key = checker.symbolToString(member);
      if (/Options|\(\d+\)$/.test(name) && !(member.flags & ts.SymbolFlags.Optional)) yield `${name} requires ${key}`;
      yield* typeFacts(`${name}.${key}`, checker.getTypeOfSymbol(member));
    }
    for (const signature of [...type.getCallSignatures(), ...type.getConstructSignatures()].filter((it) => isPublic(it.declaration))) {
      for (const [at, parameter] of signature.parameters.entries()) {
        if (!checker.isOptionalParameter(parameter.valueDeclaration)) yield `${name} requires argument ${at}`;
        yield* typeFacts(`${name}(${at})`, checker.getTypeOfSymbol(parameter));
      }
      yield* typeFacts(`${name}()`, signature.getReturnType());
    }
  }

  for (const name of modules) {
    for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(entry(name))))) {
      const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
      const isValue = symbol.flags & ts.SymbolFlags.Value && !ts.isTypeOnlyExportDeclaration(exported.declarations[0]);
      if (isValue) yield* typeFacts(`${name}.${exported.name}`, checker.getTypeOfSymbol(symbol));
      if (symbol.flags & ts.SymbolFlags.Type) yield* typeFacts(`${name}:${exported.name}`, checker.getDeclaredTypeOfSymbol(symbol), true);
    }
  }
}
