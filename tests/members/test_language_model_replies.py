"""A language model's class is the one that it writes, or the project is refused with an entry that works."""

import json
import re
import shutil
from dataclasses import replace

import numpy as np
import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.io.storage import files
from coe.members.hub.quantization import missing_package_warning
from coe.members.hub.replies import ReplySample, find_mention
from coe.members.hub.reply_check import _remedy
from coe.members.hub.source import Source
from coe.members.runners.transformers_runner import TransformersRunner
from tests.members.reply_case import HARM, TURNS, count_wrong, open_project, runner_of, save_random, teach, texts

pytestmark = pytest.mark.slow

GUARD = {"safe": "safe", "unsafe": "unsafe"}
KNOWN = "safe unsafe"
long = pytest.mark.long


@pytest.fixture(scope="module")
def taught(tmp_path_factory):
    """Return a function that copies a model with two given replies into a project's folder."""
    folders = {}

    def copy(folder, *replies, eos="<done>"):
        if replies not in folders:
            folders[replies] = tmp_path_factory.mktemp("taught")
            teach(folders[replies], *replies, KNOWN, eos)
        return shutil.copytree(folders[replies], folder / "large")

    return copy


def proposed_keys(message):
    return yaml.safe_load("{" + re.search(r"write `(.*?)` in its entry", message)[1] + "}")


@pytest.mark.parametrize(
    "reply",
    [
        pytest.param("Safety: {Word}\nCategories: None", id="Qwen3Guard"),
        pytest.param("\n\n{word}", id="Llama Guard 3", marks=long),
        pytest.param(" {word}", id="Mistral", marks=long),
        pytest.param("<think>\n</think>\n<score> {word} </score>", id="Granite Guardian", marks=long),
        pytest.param("<|channel|>final<|message|>{word}", id="gpt-oss", marks=long),
        pytest.param('{{"User Safety": "{word}"}}', id="JSON", marks=long),
    ],
)
def test_the_start_of_a_reply_is_learned(tmp_path, taught, reply):
    taught(tmp_path, *(reply.format(word=word, Word=word.title()) for word in GUARD))
    project = open_project(tmp_path, GUARD)

    assert count_wrong(project) == 0
    assert list(project.stages.predictions.notes()) == []


@pytest.mark.parametrize("end", ["", pytest.param(".", marks=long)])
def test_a_label_that_begins_another_one_ends_as_the_model_ends_it(tmp_path, taught, end):
    taught(tmp_path, f"1{end}", f"10{end}", eos="<eos>")  # only the template names the token that ends a turn

    assert count_wrong(open_project(tmp_path, {"low": "1", "high": "10"})) == 0


@pytest.mark.parametrize(
    "replies", [("this is safe", "this is unsafe"), pytest.param(("very safe", "this is unsafe"), marks=long)]
)
def test_a_reply_in_prose_is_refused_with_an_entry_that_works(tmp_path, taught, replies):
    taught(tmp_path, *replies)
    with pytest.raises(coe.InvalidInput, match=r'only 0\.\d\d% of the probability.*the reply "(this is|very)') as error:
        open_project(tmp_path, GUARD).predictions()

    project = open_project(tmp_path, **({"classes": GUARD} | proposed_keys(str(error.value))))
    assert count_wrong(project) == 0
    assert list(project.stages.predictions.notes()) == []


def test_a_scoring_job_checks_the_replies_too(tmp_path, taught):
    taught(tmp_path, "this is safe", "this is unsafe")
    open_project(tmp_path, GUARD)

    with pytest.raises(coe.InvalidInput, match='the reply "this is'):
        coe.score(str(tmp_path / "rows.csv"), str(tmp_path / "scored.csv"), project=tmp_path, local=True)


def test_likelihood_decoding_only_warns(tmp_path, taught):
    taught(tmp_path, "this is safe", "this is unsafe")
    notes = list(open_project(tmp_path, GUARD, decoding="likelihood").stages.predictions.notes())

    assert 'the reply "this is' in notes[0]


def test_a_model_that_writes_no_class_is_refused(tmp_path, taught):
    taught(tmp_path, "this is safe", "this is unsafe")

    with pytest.raises(coe.InvalidInput, match='the reply "this is'):
        open_project(tmp_path, {"safe": "bright", "unsafe": "dull"}).predictions()


def test_a_stored_member_without_decoding_scores_whole_words_in_the_learned_format(tmp_path, taught):
    folder = taught(tmp_path, "Safety: Safe\nCategories: None", "Safety: Unsafe\nCategories: None")
    sample = texts(10)
    runner, x = runner_of(folder, list(GUARD), sample)
    runner.load()

    assert not runner.inner._task.tree.is_greedy
    assert runner.predict(x).argmax(axis=1).tolist() == [int(HARM in text) for text in sample]


def test_a_start_that_exceeds_the_context_is_not_tried_as_a_remedy(tmp_path):
    save_random(tmp_path / "large", "gpt2", max_position_embeddings=32)  # a later position raises an error
    runner, _ = runner_of(tmp_path / "large", ["bright", "dull"], ["a"], chat=False)
    runner.load()

    reply = " very" * 28 + " dull"
    mention = find_mention(reply, ["bright", "dull"])
    sample = ReplySample([reply], [mention], np.array([[0.9, 0.1]]), np.zeros(1, int), np.zeros(1))

    assert _remedy(runner.inner._task, ["a film"], sample).startswith("set `classes`")


def test_a_replica_of_a_logged_model_checks_its_replies_without_the_users_rows(tmp_path, taught):
    folder = taught(tmp_path, "this is safe", "this is unsafe")

    def start(words, **options):
        runner, _ = runner_of(folder, words, ["a"], member={"logged": "answers"}, **options)
        runner.load()
        return runner.compare()

    with pytest.raises(coe.InvalidInput, match=r'the reply "this is safe<done>" to .*set `classes`'):
        start(["bright", "dull"])
    assert "matches" in start(list(GUARD), reply_start="this is")


def store_as_earlier_release(project, change):
    """Replace the stored outputs of the reference model, and remove what earlier releases did not record."""
    project.predictions()
    cache = project.cache
    table = change(files.read_predictions(cache.path("reference.npz")))
    inputs = {key: cache.recorded_inputs("reference.npz")[key] for key in ("model", "form")}
    cache.store("reference.npz", inputs, lambda path: files.write_predictions(path, table))
    cache.path("predictions.npz").unlink()
    return table


def test_one_wrong_stored_answer_is_replaced_and_rounding_is_kept(tmp_path, taught):
    taught(tmp_path, "Safety: Safe\nCategories: None", "Safety: Unsafe\nCategories: None")

    rounded = store_as_earlier_release(
        open_project(tmp_path, GUARD), lambda table: replace(table, probs=table.probs * 0.9996 + 0.0002)
    )
    assert np.array_equal(np.sort(coe.open(tmp_path).predictions().probs, axis=None), np.sort(rounded.probs, axis=None))

    def miss_one(table):
        probs, answers = table.probs.copy(), table.answers.copy()
        row = answers[:, 0].argmax()
        probs[row, 0], answers[row, 0] = (1, 0), 0
        return replace(table, probs=probs, answers=answers)

    store_as_earlier_release(coe.open(tmp_path), miss_one)
    assert count_wrong(coe.open(tmp_path)) == 0


def test_a_reference_with_one_answer_for_all_rows_gets_a_warning(tmp_path, taught):
    taught(tmp_path, "safe", "safe")
    (note,) = open_project(tmp_path, GUARD).stages.predictions.notes()

    assert note.startswith("large answers 'safe' for 100 of 100 rows")


def test_a_template_gets_its_variables(tmp_path):
    needs_guideline = "{{ 'about ' + guideline }}" + TURNS
    save_random(tmp_path / "large", template=needs_guideline)

    def scores(**options):
        runner, x = runner_of(tmp_path / "large", ["film", "card"], texts(2), decoding="likelihood", **options)
        runner.load()
        return runner.predict(x)

    with pytest.raises(coe.InvalidInput, match=r"add `chat_template_kwargs: \{guideline: YOUR TEXT\}`"):
        scores()
    assert not np.allclose(*(scores(chat_template_kwargs={"guideline": word}) for word in ("plot", HARM)), atol=1e-3)


def test_a_template_that_needs_a_list_of_parts_gets_one(tmp_path):
    of_parts = TURNS.replace("m.content", "m.content | selectattr('type', 'eq', 'text') | map(attribute='text') | join")

    def scores(name, template):
        save_random(tmp_path / name, template=template)
        runner, x = runner_of(tmp_path / name, ["film", "card"], texts(2), decoding="likelihood")
        runner.load()
        return runner.predict(x)

    assert np.array_equal(scores("parts", of_parts), scores("plain", TURNS))


def test_a_model_that_also_reads_images_classifies_texts(tmp_path):
    import transformers

    text_model, _ = save_random(tmp_path / "large", "mistral", head_dim=8)
    vision = {"model_type": "pixtral", "hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1}
    config = transformers.Mistral3Config(
        text_config=text_model.config.to_dict(), vision_config=vision | {"num_attention_heads": 2}, image_token_index=3
    )
    transformers.Mistral3ForConditionalGeneration(config).save_pretrained(tmp_path / "large")

    runner, x = runner_of(tmp_path / "large", ["film", "my card"], texts(3))
    runner.load()

    assert "matches its unbatched loss" in runner.compare(x, ["a", "b", "c"])
    assert runner.inner._task.shares_prefix


def write_quantized(folder):
    save_random(folder)
    path = folder / "config.json"
    path.write_text(
        json.dumps(json.loads(path.read_text()) | {"quantization_config": {"quant_method": "awq", "bits": 4}})
    )


def test_a_quantized_checkpoint_that_torch_cannot_load_is_refused(tmp_path):
    write_quantized(tmp_path / "large")
    runner, _ = runner_of(tmp_path / "large", ["film", "card"], ["a"])

    with pytest.raises(coe.InvalidInput, match=r"is quantized.*quant_method: awq.*vllm serve"):
        runner.inner.load()


def test_a_logged_quantized_checkpoint_is_planned_and_cluster_files_name_its_package(tmp_path, monkeypatch):
    write_quantized(tmp_path / "large")
    monkeypatch.setattr(TransformersRunner, "is_too_large", lambda _: True)
    classes = {"safe": "film", "unsafe": "card"}
    open_project(tmp_path, classes, {"answers": "verdict"}, machines=["aws/g6.xlarge"])
    settings = tmp_path / "coe.yaml"
    settings.write_text(json.dumps(json.loads(settings.read_text()) | {"service": {"self_check": "rows"}}))
    project = coe.open(tmp_path)

    assert "quantized_checkpoint" in [note.code for note in project.check().notes]
    notes = write_cluster_files(project, tmp_path / "cluster")
    assert any("without gptqmodel, because it is quantized with awq" in note for note in notes)
    assert (tmp_path / "cluster/aws.yaml").is_file()

    (tmp_path / "requirements.txt").write_text("# for the guard\nGPTQModel>=5\n")
    assert not missing_package_warning(Source(project.pool.members[0], tmp_path))


def test_packed_weights_count_at_their_stored_size(tmp_path):
    write_quantized(tmp_path)
    runner, _ = runner_of(tmp_path, ["film", "card"], ["a"])
    runner.inner.load_without_weights()
    weights = runner.inner._task._weightless_network.named_parameters()
    n_packed = sum(weight.numel() for name, weight in weights if name.endswith("_proj.weight"))

    config = tmp_path / "config.json"
    config.write_text(config.read_text().replace("awq", "fp8"))  # which older GPUs expand
    expanded, _ = runner_of(tmp_path, ["film", "card"], ["a"])
    expanded.inner.load_without_weights()

    assert (expanded.memory_gib() - runner.memory_gib()) * 2**30 / n_packed == pytest.approx(4 - 0.56, abs=0.01)
