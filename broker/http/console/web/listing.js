// Loads the list of a topic's records, page by page or live, and keeps track of what it lacks.

import { useEffect, useRef, useState } from './hooks.mjs';
import { query } from './address.js';
import { api } from './requests.js';

export const PAGE = 50;
/** Rows that a live list keeps. */
const ROWS_MAX = 500;

export const placeOf = (record) => `${record.partition}/${record.offset}`;

/** Those of `records` that a list lacks. */
function unlisted(list, records) {
  const known = new Set(list.records.map(placeOf));
  return records.filter((record) => !known.has(placeOf(record)));
}

/** Raises a cursor, which has `partition:offset` pairs, so that the next page includes these records. */
function cursorAbove(records, cursor = '') {
  const ends = new Map(cursor.split(',').filter(Boolean).map((pair) => pair.split(':').map(Number)));
  for (const { partition, offset } of records) ends.set(partition, Math.max(ends.get(partition) ?? 0, offset + 1));
  return [...ends].map((pair) => pair.join(':')).join(',');
}

/** Drops the oldest rows of a live list. "Older records" loads them again. */
function shortened(list) {
  const dropped = list.records.slice(ROWS_MAX);
  if (dropped.length === 0 || list.isBusy) return list;
  return { ...list, records: list.records.slice(0, ROWS_MAX), cursor: cursorAbove(dropped, list.cursor), isEnd: false };
}

/** Sorts records by time, except that those of a partition keep the order of their offsets. */
export function oldestFirst(records) {
  const newestMs = new Map();
  const timed = [...records].sort((a, b) => a.offset - b.offset).map((record) => {
    newestMs.set(record.partition, Math.max(newestMs.get(record.partition) ?? -Infinity, record.timestamp_ms));
    return { record, ms: newestMs.get(record.partition) };
  });
  return timed.sort((a, b) => a.ms - b.ms).map(({ record }) => record);
}

const EMPTY = { records: [], unread: {}, inTransaction: [], highWatermarks: {}, unchecked: 0, skipped: 0 };

/** What a list that reaches the ends of the partitions knows about them. */
const ends = (coverage) => ({ inTransaction: coverage.in_transaction, highWatermarks: coverage.high_watermarks });

/** Adds an older page. A partition that one page has not read stays unread. */
function withPage(list, page, isFirst) {
  return {
    ...list,
    ...(isFirst && { ...ends(page.coverage), unchecked: page.unchecked }),
    records: [...list.records, ...unlisted(list, page.records)],
    unread: { ...list.unread, ...page.coverage.unread },
    cursor: page.cursor,
    isEnd: page.is_end,
    reached: page.reached_ms,
  };
}

function withNews(list, news) {
  return shortened({
    ...list,
    ...ends(news.coverage),
    records: [...unlisted(list, news.records).reverse(), ...list.records],
    unread: { ...list.unread, ...news.coverage.unread },
    skipped: list.skipped + news.skipped,
  });
}

/** The records that match, read back page by page. A search goes on by itself until a page is full. No `filter`: no list. */
export function useRecords(topic, filter, isLive) {
  const [state, setState] = useState(EMPTY);
  const [liveError, setLiveError] = useState(null);
  const run = useRef(0);
  const fields = filter && { topic, partition: filter.partition, search: filter.search, in: filter.in };
  const from = filter && { before_ms: filter.before, thorough: Boolean(filter.thorough), offset: filter.offset };
  const key = JSON.stringify([fields, from]);

  /** Appends a page from `cursor` on, or starts the list again if there is none. */
  const read = async (cursor) => {
    const mine = ++run.current;
    let scanned = 0;
    let wanted = PAGE;
    const isRestart = cursor === undefined;
    setState((old) => ({ ...(isRestart ? EMPTY : old), error: null, isBusy: Boolean(filter) }));
    try {
      while (filter) {
        const isFirst = cursor === undefined;
        const page = await api(`records?${query({ ...fields, ...from, cursor, limit: wanted })}`);
        if (mine !== run.current) return;
        cursor = page.cursor;
        scanned += page.scanned;
        wanted -= page.records.length;
        const progress = { scanned, isBusy: !page.is_end && wanted > 0 };
        setState((old) => ({ ...withPage(old, page, isFirst), ...progress }));
        if (!progress.isBusy) return;
      }
    } catch (error) {
      if (mine === run.current) setState((old) => ({ ...old, isBusy: false, error: error.message }));
    }
  };
  const stop = () => {
    run.current += 1;
    setState((old) => ({ ...old, isBusy: false, isEnd: false }));
  };

  useEffect(() => {
    read();
    return () => { run.current += 1; };
  }, [key]);

  useEffect(() => {
    if (!isLive || !filter) return undefined;
    let isOver = false;
    let timer;
    let last;
    const look = async () => {
      try {
        const news = document.hidden ? null : await api(`records/new?${query({ ...fields, cursor: last?.cursor })}`);
        if (isOver) return;
        if (news) {
          // Following starts at the current end, so the list has to be loaded up to there. So has a partition that is back.
          const isBack = (partition) => !(partition in news.coverage.unread);
          if (!last || Object.keys(last.coverage.unread).some(isBack)) read();
          else setState((old) => withNews(old, news));
          last = news;
          setLiveError(null);
        }
      } catch (error) {
        if (!isOver) setLiveError(`new records are not shown: ${error.message}`);
      }
      if (!isOver) timer = setTimeout(look, 1000);
    };
    look();
    return () => {
      isOver = true;
      clearTimeout(timer);
      setLiveError(null);
    };
  }, [key, isLive]);

  return { ...state, error: state.error ?? liveError, stop, more: () => read(state.cursor), reload: () => read() };
}
