// Ranks the results of mdBook's search box. mdBook's own ranking suits single words: in a question it rewards short
// sections that share any word, and it cannot find a part of `max.message.bytes`. This one is BM25 over the same sections.
"use strict";

(() => {
  const words = (text) => text.trim().split(/\s+/);

  const STOP_WORDS = new Set(words(`a about all an and any are as at be been but by can could did do does doing for from get gets
    getting had happen happens has have how i if in into is it its just make me my need of on or our possible s should so some t that the
    their them then there they this to use using via want was way we what when where which who why will with would you your
    doesn don isn example tidemark`));

  // A word of a question also finds the other words of its line, with a lower weight.
  const SYNONYMS = `message record event
    send produce publish write producer
    read consume receive subscribe consumer listener
    login log-in password credentials authenticate authentication username sasl
    permission authorization acl grant
    ssl tls encrypt encryption
    node.js nodejs javascript typescript js npm kafkajs
    go golang franz-go
    test unittest mock fake embedded
    job task worker queue
    dlq dead-letter poison
    delay schedule later
    duplicate twice deduplicate
    replay rewind reprocess reread reset
    big large huge size
    delete remove purge erase clear
    keep retention expire ttl
    rest http curl
    ui gui browser console
    crash die fail failure failover outage kill
    mac macos macbook
    docker container
    beginning earliest
    maximum max limit
    fast faster speed throughput performance
    lose lost loss
    lag behind backlog
    app application service
    setting configuration config`;

  // The first pattern that matches a section's address gives its weight. The rest, for contributors, have INTERNALS_WEIGHT.
  /** @type {[RegExp, number][]} */
  const WEIGHTS = [
    [/^(concepts|guides\/testing)/, 1.35],
    [/^guides\//, 1.2],
    [/^operations\/(topics|consumer-groups|queues|schema-registry|http-and-grpc|console|acls|tls|authentication|installing)\./, 1.1],
    [/^(tour|kafka|limits|operations\/problems\/cannot-connect)/, 1],
    [/^operations\//, 0.85],
    [/^(commands|index|figures)/, 0.7],
  ];
  const INTERNALS_WEIGHT = 0.45;

  // The words that name the language of each guide. If a question has one, the guides of other languages count less.
  const LANGUAGES = {
    java: /\b(java|spring)\b/i,
    python: /\bpython\b/i,
    go: /\b(golang|franz-go|in go)\b/i,
    nodejs: /\b(node\.?js|javascript|typescript|kafkajs)/i,
  };
  const OTHER_LANGUAGE_WEIGHT = 0.5;

  // What a word counts in a section's heading and in its page's title, if it counts 1 in the text.
  const HEADING_WEIGHT = 6;
  const PAGE_WEIGHT = 3;
  const SYNONYM_WEIGHT = 0.75;
  const PREFIX_WEIGHT = 0.5;
  const PART_WEIGHT = 0.25;
  const PAIR_WEIGHT = 0.3;
  // The parameters k1 and b of BM25.
  const SATURATION = 1.5;
  const LENGTH_PENALTY = 0.6;

  const RESULTS_MAX = 15;
  // As many as mdBook shows.
  const EXCERPT_WORDS = 30;

  const stems = new Map();

  function stem(word) {
    if (!stems.has(word)) stems.set(word, elasticlunr.stemmer(word));
    return stems.get(word);
  }

  // A name such as `kill_leader` or `killLeader` gives a term for the whole, and then one for each part.
  function termsOfName(name) {
    const parts = name.split(/[._-]|(?<=[a-z])(?=[A-Z])/).map((part) => part.toLowerCase());
    return (parts.length > 1 ? [parts.join(""), ...parts] : parts).filter((word) => !STOP_WORDS.has(word)).map(stem);
  }

  const names = (text) => text.match(/[A-Za-z0-9]+(?:[._-][A-Za-z0-9]+)*/g) ?? [];
  const terms = (text) => names(text).flatMap(termsOfName);

  // Neighbours are a term too, which tells "Kafka Connect" from "connect to Kafka".
  const pairs = (found) => found.slice(1).map((term, at) => `${found[at]} ${term}`);

  // The terms of a question with their weights. The parts of a name count little if the manual has the whole.
  function questionTerms(index, question) {
    const weighted = (found) => found.map((term, at) => [term, at > 0 && index.has(found[0]) ? PART_WEIGHT : 1]);
    const found = names(question).map(termsOfName);
    const neighbours = pairs(found.flatMap((name) => name.slice(0, 1))).map((pair) => [pair, PAIR_WEIGHT]);
    return new Map([...found.flatMap(weighted), ...neighbours]);
  }

  // Maps each term to its weighted count in each section.
  function buildIndex(sections) {
    const bodies = sections.map((section) => terms(section.body));
    const meanLength = bodies.reduce((sum, body) => sum + body.length, 0) / bodies.length;
    const index = new Map();
    sections.forEach((section, at) => {
      const count = (found, weight) => {
        for (const term of [...found, ...pairs(found)]) {
          if (!index.has(term)) index.set(term, new Map());
          index.get(term).set(section, (index.get(term).get(section) ?? 0) + weight);
        }
      };
      count(bodies[at], 1 / (1 - LENGTH_PENALTY + (LENGTH_PENALTY * bodies[at].length) / meanLength));
      count(terms(section.title), HEADING_WEIGHT);
      count(terms(section.breadcrumbs.split(" » ").at(-2)), PAGE_WEIGHT);
    });
    return index;
  }

  const synonyms = SYNONYMS.split("\n").map((line) => words(line).map((word) => terms(word)[0]));

  // The terms that can stand for one term of a question, with their weights. An unknown word may be half typed.
  function alternatives(index, term) {
    const longer = index.has(term) || term.includes(" ") ? [] : [...index.keys()].filter((known) => known.startsWith(term));
    const weights = new Map(longer.map((known) => [known, PREFIX_WEIGHT]));
    for (const synonym of synonyms.filter((line) => line.includes(term)).flat()) weights.set(synonym, SYNONYM_WEIGHT);
    return weights.set(term, 1);
  }

  function weightOf(address, question) {
    const weight = WEIGHTS.find(([pattern]) => pattern.test(address))?.[1] ?? INTERNALS_WEIGHT;
    const languages = Object.entries(LANGUAGES);
    const own = languages.find(([guide]) => address.startsWith(`guides/${guide}.`))?.[1];
    const isOtherLanguage = own && !own.test(question) && languages.some(([, pattern]) => pattern.test(question));
    return isOtherLanguage ? weight * OTHER_LANGUAGE_WEIGHT : weight;
  }

  function rank(index, sectionCount, question) {
    const scores = new Map();
    for (const [term, importance] of questionTerms(index, question)) {
      const best = new Map();
      for (const [alternative, weight] of alternatives(index, term)) {
        for (const [section, count] of index.get(alternative) ?? []) {
          best.set(section, Math.max(best.get(section) ?? 0, (weight * count) / (count + SATURATION)));
        }
      }
      // Synonyms count too: "message" is rare here, but says as little as "record".
      const rarity = Math.log(1 + sectionCount / best.size);
      for (const [section, score] of best) scores.set(section, (scores.get(section) ?? 0) + importance * rarity * score);
    }
    const weight = (section) => weightOf(window.search.doc_urls[section.id], question);
    const results = [...scores].map(([section, score]) => ({ section, score: score * weight(section) }));
    return results.sort((one, other) => other.score - one.score).map(({ section }) => section);
  }

  // The text from the sentence that has the most words of the question. mdBook would choose one with many of its stop words.
  function excerpt(section, question) {
    const sentences = section.body.split(/(?<=\.)\s+/);
    const wanted = [...new Set(terms(question))];
    const matches = sentences.map(terms).map((found) => wanted.filter((term) => found.includes(term)).length);
    return words(sentences.slice(matches.indexOf(Math.max(...matches))).join(" ")).slice(0, EXCERPT_WORDS).join(" ");
  }

  // mdBook highlights every word that contains one of the question's, even "a" and "I".
  function highlightOnlyKeywords(question) {
    const keywords = (question.match(/[\w.-]*\w/g) ?? []).filter((word) => word.length > 2 && terms(word).length > 0);
    const wanted = terms(question);
    for (const link of /** @type {NodeListOf<HTMLAnchorElement>} */ (document.querySelectorAll("#mdbook-searchresults a"))) {
      link.search = keywords.length > 0 ? `highlight=${encodeURIComponent(keywords.join(" "))}` : "";
    }
    for (const word of document.querySelectorAll("#mdbook-searchresults em")) {
      if (!terms(word.textContent).some((term) => wanted.includes(term))) word.replaceWith(word.textContent);
    }
  }

  elasticlunr.Index.load = ({ documentStore }) => {
    const sections = Object.values(documentStore.docs).filter((section) => section.body.trim() !== "");
    const index = buildIndex(sections);
    return {
      search(question) {
        queueMicrotask(() => highlightOnlyKeywords(question));
        const top = rank(index, sections.length, question).slice(0, RESULTS_MAX);
        return top.map((section) => ({ ref: section.id, doc: { ...section, body: excerpt(section, question) } }));
      },
    };
  };
})();
