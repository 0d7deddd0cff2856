//! Keys in every kind of file, and the names that stand for them.

use featureops_coderefs::{Kind, Repository, Survey, survey};

fn scanned(repository: &Repository, keys: &[&str]) -> Survey {
    survey(
        repository,
        &[],
        &keys.iter().map(|key| (*key).to_owned()).collect::<Vec<_>>(),
        &|_, _| {},
    )
}

fn places(files: &[(&str, &str)], key: &str) -> Vec<String> {
    let found = scanned(&Repository::from_files(files.iter().copied()), &[key])
        .scan
        .references;
    found
        .iter()
        .map(|found| format!("{}:{}", found.path, found.line))
        .collect()
}

#[test]
fn finds_every_usual_spelling_in_any_text_file() {
    for file in [
        ("a.html", "<b *ngIf=\"flags.fastSearch\">"),
        ("a.rb", "Flipper.enabled?(:fast_search)"),
        ("a.yml", "gate: fast-search"),
        ("a.twig", "{% if feature('fast-search') %}"),
        (".env", "SHOP_FEATURE_FAST_SEARCH=1"),
        ("a.swift", "if settings.isFastSearchEnabled {}"),
        ("a.properties", "toggles.fast.search=on"),
        ("Makefile", "run --fast-search"),
        ("broken.py", "def (: fast_search"),
        ("a.min.js", "f(a.fastSearch)"),
    ] {
        assert_eq!(places(&[file], "fast-search"), [format!("{}:1", file.0)]);
    }

    for text in [
        "breakfast-search",
        "fast-search-v2",
        "fastSearchResults",
        "fast search",
        "<FastSearch />",
    ] {
        assert_eq!(places(&[("a.tsx", text)], "fast-search"), [""; 0], "{text}");
    }
}

#[test]
fn follows_constants_flag_objects_and_getters() {
    let kotlin = [
        (
            "Toggle.kt",
            "enum class Toggle(val id: String) {\n  QUICK(\"shop.q1\"),\n}",
        ),
        (
            "Gates.kt",
            "class Gates {\n  fun isQuickPathEnabled() =\n    unleash.isEnabled(Toggle.QUICK)\n}",
        ),
        (
            "Page.kt",
            "val a = if (gates.isQuickPathEnabled()) 1 else Speed.QUICK\nval b = Speed.QUICK",
        ),
    ];

    assert_eq!(
        places(&kotlin, "shop.q1"),
        ["Gates.kt:2", "Gates.kt:3", "Page.kt:1", "Toggle.kt:2"]
    );

    let go = [
        (
            "gates/all.go",
            "package gates\nvar Quick = &Flag{\n\tName: \"shop.q1\",\n}\n",
        ),
        (
            "main.go",
            "package main\nfunc f() {\n\tif gates.Quick.IsEnabled() {}\n\tshow(gates.Quick)\n\tspeed.Quick()\n}\n",
        ),
    ];

    assert_eq!(
        places(&go, "shop.q1"),
        ["gates/all.go:2", "gates/all.go:3", "main.go:3", "main.go:4"]
    );
}

#[test]
fn recognizes_other_vendors() {
    for file in [
        ("a.ts", "growthbook.isOn('k');"),
        ("a.ts", "const on = useFeatureIsOn('k');"),
        ("a.py", "gb.get_feature_value('k', 1)"),
        (
            "a.ts",
            "fliptClient.evaluateBoolean({ flagKey: 'k', entityId: id });",
        ),
        ("a.py", "flipt.evaluate_variant(flag_key='k', entity_id=id)"),
        ("a.py", "statsig.check_gate(user, 'k')"),
        ("a.ts", "client.checkGate('k');"),
        (
            "a.java",
            "class A { String t = split.getTreatment(user, \"k\"); }",
        ),
        ("a.ts", "client.getTreatment('k', { plan });"),
        ("a.py", "posthog.feature_enabled('k', user)"),
        ("a.tsx", "const on = useFeatureFlagEnabled('k');"),
    ] {
        let found = scanned(&Repository::from_files([file]), &[])
            .scan
            .references;
        assert!(
            matches!(&found[..], [only] if only.key == "k" && only.kind == Kind::Call),
            "{file:?}: {found:?}"
        );
    }
}

#[test]
fn a_dynamic_key_casts_doubt_only_on_keys_that_could_match() {
    let repository = Repository::from_files([
        ("a.js", "useFlag(`trial-${plan}`); useFlag(anything);"),
        (
            "b.go",
            "package b\nvar on = unleash.IsEnabled(fmt.Sprintf(\"%s-beta\", area))\n",
        ),
        ("c.rb", "Flipper.enabled?(\"region_#{name}\")"),
    ]);
    let survey = scanned(
        &repository,
        &["trial-pro", "maps-beta", "region_eu", "gone"],
    );
    assert_eq!(
        survey.dynamic_patterns,
        ["*", "*-beta", "region_*", "trial-*"]
    );
    assert_eq!(survey.uncertain, ["maps-beta", "region_eu", "trial-pro"]);
    assert_eq!(survey.scan.unreferenced, ["gone"]);
}

#[test]
fn a_fitting_string_in_an_unrecognized_call_casts_doubt() {
    for file in [
        ("a.py", "if policy.permits(f'ship-{mode}'):\n    a()\n"),
        ("a.ts", "const name = 'ship-' + mode;\nask(name);\n"),
        ("a.js", "console.log(policy.permits(`ship-${mode}`));"),
        ("a.rb", "policy.permits?(\"ship-#{mode}\")"),
    ] {
        let repository = Repository::from_files([file]);
        let survey = scanned(&repository, &["ship-drone", "gone"]);
        assert_eq!(survey.uncertain, ["ship-drone"], "{file:?}");
        assert_eq!(survey.scan.unreferenced, ["gone"], "{file:?}");
        assert_eq!(survey.dynamic_patterns, ["ship-*"], "{file:?}");
        assert_eq!(survey.scan.dynamic.len(), 1, "{file:?}");

        let found = featureops_coderefs::leftovers(&repository, &[], "ship-drone", &|_, _| {});
        assert!(found.doubts.is_empty(), "{file:?}");
        assert_eq!(found.to_review.len(), 1, "{file:?}");
    }
}

#[test]
fn a_fitting_string_with_another_use_casts_no_doubt() {
    for file in [
        ("a.py", "logger.info(f'ship-{mode}')\n"),
        ("a.py", "row = self.cache.get(f'ship-{number}')\n"),
        ("a.py", "names = find('ship-*')\n"),
        ("a.py", "ask(f'{start}one')\n"),
        ("a.py", "# ask(f'ship-{mode}')\n"),
        ("a.jsx", "const row = <li key={`ship-${number}`} />;"),
        ("tests/a.py", "ask(f'ship-{mode}')\n"),
        (
            "a.py",
            "ask(f'ship-{mode}')\nclient.is_enabled('ship-drone')\n",
        ),
    ] {
        let survey = scanned(&Repository::from_files([file]), &["ship-drone"]);
        assert!(survey.dynamic_patterns.is_empty(), "{file:?}");
        assert!(survey.scan.dynamic.is_empty(), "{file:?}");
    }
}

#[test]
fn a_fitting_string_does_not_make_its_line_a_broken_read() {
    let code = "track('old-cart', f'ship-{mode}')\n";
    let repository = Repository::from_files([("a.py", code)]);
    let keys = featureops_coderefs::Keys {
        live: vec!["ship-drone".to_owned()],
        archived: vec!["old-cart".to_owned()],
    };
    let survey = scanned(&repository, &["ship-drone"]);
    assert_eq!(survey.uncertain, ["ship-drone"]);

    let reads = featureops_coderefs::broken_reads(&repository, &[], &keys, &survey, &|_, _| {});
    assert!(reads.is_empty(), "{reads:?}");
}

#[test]
fn a_scan_names_the_package_of_an_imported_key() {
    let code = "import { DOCK } from '@acme/web-names';\nif (unleash.isEnabled(DOCK)) a();\n";
    for other in ["export const DOCK = 'ship-drone';\n", "a();\n"] {
        let repository = Repository::from_files([("admin/a.ts", code), ("web/flags.ts", other)]);
        let notes = scanned(&repository, &["ship-drone"]).scan.dynamic;
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].message.contains("@acme/web-names"), "{notes:?}");
    }
}

#[test]
fn reads_hidden_large_and_vendor_sources_and_names_the_rest() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| {
        std::fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
        std::fs::write(folder.path().join(name), bytes).unwrap();
    };

    write(".storybook/preview.js", b"f('a-1')");
    write("src/vendor/portal.ts", b"f('a-2')");
    write(
        "bundle.js",
        ("x;".repeat(1_100_000) + "f('a-3')").as_bytes(),
    );

    write(
        "wide.ps1",
        &"\u{feff}'a-4'"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>(),
    );

    write("vendor/modules.txt", b"a-5");
    write("store.db", b"\0a-5");
    let keys = ["a-1", "a-2", "a-3", "a-4", "a-5"];
    let survey = scanned(&Repository::read(folder.path(), &[]).unwrap(), &keys);
    assert_eq!(survey.scan.unreferenced, ["a-5"]);
    let named: Vec<_> = survey
        .scan
        .skipped
        .iter()
        .map(|note| note.path.as_str())
        .collect();

    assert_eq!(named, ["bundle.js", "store.db", "vendor"]);

    let elsewhere = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(elsewhere.path(), folder.path().join("shared")).unwrap();
    let survey = scanned(&Repository::read(folder.path(), &[]).unwrap(), &keys);
    assert_eq!(
        (survey.unread, survey.uncertain),
        (vec!["shared".to_owned()], vec!["a-5".to_owned()])
    );

    assert!(survey.scan.unreferenced.is_empty());
}

#[test]
fn finds_a_key_that_is_joined_from_constants() {
    let code = "AREA = 'shop.'\nif c.is_enabled(AREA + 'tips'):\n    a()\n";
    assert_eq!(places(&[("a.py", code)], "shop.tips"), ["a.py:2"]);
}

#[test]
fn reads_tracked_files_that_are_ignored_and_names_missing_submodules() {
    let folder = tempfile::tempdir().unwrap();
    let script = "git init -q && mkdir lib && echo \"f('a-1')\" > lib/a.js && echo \"f('a-2')\" > lib/b.js && echo lib > .gitignore \
        && git add -f lib/a.js && git update-index --add --cacheinfo 160000,1111111111111111111111111111111111111111,shared";
    assert!(
        std::process::Command::new("sh")
            .args(["-c", script])
            .current_dir(folder.path())
            .status()
            .unwrap()
            .success()
    );

    let survey = scanned(
        &Repository::read(folder.path(), &[]).unwrap(),
        &["a-1", "a-2"],
    );

    assert_eq!(
        (survey.unread, survey.uncertain),
        (vec!["shared".to_owned()], vec!["a-2".to_owned()])
    );

    let survey = scanned(
        &Repository::read(folder.path(), &["shared".into()]).unwrap(),
        &["a-1", "a-2"],
    );

    assert_eq!(survey.scan.unreferenced, ["a-2"]);
}

/// A repository in which only `api/a.js` reads the flag `a-1`, after a further command.
fn repository_after(command: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let script = format!(
        "git init -q && mkdir api && echo \"f('a-1')\" > api/a.js && touch api/b.js web.js && git add . && {command}"
    );
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &script]).current_dir(folder.path());
    assert!(shell.status().unwrap().success());
    folder
}

#[test]
fn no_flag_is_absent_when_git_fails() {
    let folder = repository_after("echo api > .gitignore && echo damaged > .git/index");
    let survey = scanned(&Repository::read(folder.path(), &[]).unwrap(), &["a-1"]);
    assert_eq!(survey.unread, [".git"]);
    assert_eq!(survey.uncertain, ["a-1"]);
}

#[test]
fn names_what_a_sparse_checkout_leaves_out() {
    let folder =
        repository_after("git update-index --skip-worktree api/a.js api/b.js && rm -r api");
    let survey = scanned(&Repository::read(folder.path(), &[]).unwrap(), &["a-1"]);
    assert_eq!(survey.unread, ["api"]);
    assert_eq!(survey.uncertain, ["a-1"]);

    let excluded = Repository::read(folder.path(), &["api".into()]).unwrap();
    assert_eq!(scanned(&excluded, &["a-1"]).scan.unreferenced, ["a-1"]);
}

#[test]
fn a_patched_copy_resolves_workspace_packages_to_itself() {
    let project = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let root = project.path().canonicalize().unwrap();
    let script = "mkdir -p packages/till node_modules/@shop node_modules/left && touch setup.py node_modules/left/index.js \
        && echo \"if (useFlag('k')) a();\" > packages/till/index.js && ln -s ../../packages/till node_modules/@shop/till";
    assert!(
        std::process::Command::new("sh")
            .args(["-c", script])
            .current_dir(&root)
            .status()
            .unwrap()
            .success()
    );

    let removal = featureops_coderefs::remove(
        &Repository::read(&root, &[]).unwrap(),
        &[],
        "k",
        "true",
        &|_, _| {},
    );

    let python =
        featureops_coderefs::write_patched_copy(&root, "".as_ref(), &removal, copy.path()).unwrap();
    assert_eq!(
        std::fs::read_to_string(copy.path().join("node_modules/@shop/till/index.js")).unwrap(),
        "a();\n"
    );

    assert!(
        copy.path().join("node_modules/left/index.js").exists()
            && python.iter().any(|python_path| python_path == copy.path())
    );
}

#[test]
fn finds_a_constant_through_an_object_that_holds_its_table() {
    let files = [
        ("gates.ts", "export enum GateId { QuickTill = 'q1' }"),
        (
            "a.ts",
            "ask(ctx.gates.ids.QuickTill);\nshow(<QuickTill />);",
        ),
    ];
    assert_eq!(places(&files, "q1"), ["a.ts:1", "gates.ts:1"]);
}

#[test]
fn finds_the_last_part_of_a_dotted_key() {
    let files = [
        ("a.yml", "feature:\n  fast-card-pay:\n    enabled: true\n"),
        ("T.java", "set(\"fastCardPayEnabled\");"),
    ];
    assert_eq!(
        places(&files, "feature.fast-card-pay.enabled"),
        ["T.java:1", "a.yml:2"]
    );
}

#[test]
fn finds_the_callers_of_a_getter_whose_wrapper_does_more() {
    let gates = "function on(key) { count++; return unleash.isEnabled(key); }\nexport const quickTill = () => on('q1');\n";
    let files = [
        ("gates.js", gates),
        (
            "a.js",
            "import * as gates from './gates';\nif (gates.quickTill()) a();\n",
        ),
    ];
    assert_eq!(places(&files, "q1"), ["a.js:2", "gates.js:2"]);
}
